package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

const (
	segment    = 16 << 20
	backupTime = time.Minute
)

// world is a cluster with one repository on the fake clock of a synctest bubble, which starts at midnight. The tests of
// package repo and the integration tests run the real tools.
type world struct {
	repo.Tool
	t     *testing.T
	store dcs.Store

	mu           sync.Mutex
	settings     config.Backup
	leader       string
	catalog      repo.Catalog
	runs         []string // one entry for each call of Backup
	running      int
	expiries     int
	fail         error // of Backup
	probe        error
	list         error // of Catalog
	precondition error
	problems     map[string][]problem.Problem

	// dir is the repository's directory, or "" for a bucket. listTime is the duration of a listing of the WAL.
	dir      string
	listTime time.Duration
	hangs    bool // even the listing of the backups

	inits      int
	retention  string
	unreadable string // the name of a backup
}

func newWorld(t *testing.T, schedules map[string]any) *world {
	settings, err := config.ParseBackup("pgha.backup", map[string]any{"pgbackrest": map[string]any{
		"repos": []any{map[string]any{"name": "repo1", "volume": map[string]any{}, "schedules": schedules}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	return &world{
		t: t, store: memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo"),
		settings: settings, leader: "a", problems: map[string][]problem.Problem{},
	}
}

func (w *world) with(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) Name() string           { return "pgbackrest" }
func (w *world) Repos() []string        { return []string{"repo1"} }
func (w *world) Prepare() error         { return nil }
func (w *world) Location(string) string { return "/backups" }

func (w *world) Directory(string) string { return w.dir }

func (w *world) Spared(context.Context, string) ([]string, error) { return nil, nil }

func (w *world) Backups(ctx context.Context, _ string) (c repo.Catalog, _ error) {
	var hangs bool
	w.with(func() { c.Backups, c.SystemID, hangs = w.catalog.Backups, w.catalog.SystemID, w.hangs })
	if hangs {
		<-ctx.Done()
		return repo.Catalog{}, ctx.Err()
	}
	return c, nil
}

func (w *world) Retention() (s string) {
	w.with(func() { s = cmp.Or(w.retention, "default") })
	return s
}

func (w *world) Init(context.Context) error {
	w.with(func() { w.inits++ })
	return nil
}

func (w *world) Expire(context.Context, string) error {
	w.with(func() { w.expiries++ })
	return nil
}

func (w *world) ReadBack(_ context.Context, b backupapi.Backup) (err error) {
	w.with(func() {
		if b.Name == w.unreadable {
			err = errors.New("invalid manifest")
		}
	})
	return err
}

func (w *world) Probe(context.Context) (err error) {
	w.with(func() { err = w.probe })
	return err
}

func (w *world) Catalog(ctx context.Context, _ string) (c repo.Catalog, err error) {
	w.with(func() { c, err = w.catalog, w.list })
	if w.listTime > 0 && !wait.Sleep(ctx, w.listTime) {
		return repo.Catalog{}, ctx.Err()
	}
	if err != nil {
		c.Segments = nil
	}
	c.Histories = map[pgstate.Timeline]repo.History{}
	return c, err
}

// archive adds a segment after skipping some. The caller holds the lock.
func (w *world) archive(skip int) pgstate.LSN {
	start := pgstate.LSN((1 + skip) * segment)
	if n := len(w.catalog.Segments); n > 0 {
		start += w.catalog.Segments[n-1].Start
	}
	w.catalog.Segments = append(w.catalog.Segments, repo.Segment{Timeline: 1, Start: start, Archived: time.Now()})
	return start
}

func (w *world) Backup(ctx context.Context, o repo.BackupOptions) (err error) {
	w.with(func() {
		w.runs = append(w.runs, fmt.Sprintf("%.4s %s %s", o.Type, o.Annotations["member"], time.Now().UTC().Format("15:04")))
		if w.running++; w.running > 1 {
			w.t.Errorf("two backups run at once: %v", w.runs)
		}
		err = w.fail
	})
	defer w.with(func() { w.running-- })
	if err != nil || !wait.Sleep(ctx, backupTime) {
		return errors.Join(err, ctx.Err())
	}
	w.with(func() {
		at := w.archive(0)
		w.catalog.Backups = append(w.catalog.Backups, backupapi.Backup{
			Name: at.String(), Type: o.Type, Timeline: 1, StartLSN: at + 1, StopLSN: at + 2, Stop: time.Now(),
		})
	})
	return nil
}

// agent is one member of a world.
type agent struct {
	*Manager
	w    *world
	name string
	stop func()
}

func (a *agent) State() feature.State {
	return feature.State{Name: a.name, Joined: true, Running: true, Writable: a.LeaderFor() > 0}
}

func (a *agent) LeaderFor() (d time.Duration) {
	a.w.with(func() {
		if a.w.leader == a.name {
			d = time.Minute
		}
	})
	return d
}

func (a *agent) Clear(source string) { a.Set(source) }

func (a *agent) Set(source string, problems ...problem.Problem) {
	a.w.with(func() { a.w.problems[a.name+source] = problems })
}

func (w *world) apply(op dcs.Op) {
	if _, err := w.store.Apply(w.t.Context(), dcs.Txn{Then: []dcs.Op{op}}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) start(name string, setup ...func(*feature.Host, *Manager)) *agent {
	w.apply(dcs.Op{Key: dcs.MemberKey(name), Value: []byte("{}")})
	a := &agent{w: w, name: name}
	host := feature.NewHost(feature.Env{
		Member: a, Log: zap.NewNop(), Problems: a, Store: w.store,
		Settings: func() *feature.Settings {
			return &feature.Settings{Config: &config.Config{Scope: "demo"}, Dynamic: config.Dynamic{Backup: w.settings}}
		},
		Snapshot: func() dcs.Snapshot { s, _ := w.store.Load(context.Background()); return s },
	})
	a.Manager = New(host, Options{
		Server:       func() Server { return Server{Timeline: 1, MayLead: true} },
		NewTool:      func(config.Backup) repo.Tool { return w },
		History:      func(pgstate.Timeline) (pgstate.History, error) { return nil, nil },
		QueueHistory: func(pgstate.Timeline) error { return nil },
	})
	a.Annotations = func() map[string]string { return map[string]string{"member": name} }
	a.AddPrecondition(func(context.Context) (err error) { w.with(func() { err = w.precondition }); return err })
	for _, f := range setup {
		f(host, a.Manager)
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { host.Run(ctx) })
	a.stop = func() { cancel(); wg.Wait() }
	w.t.Cleanup(a.stop)
	return a
}

// after advances the clock and checks the backups that started meanwhile.
func (w *world) after(d time.Duration, want ...string) {
	w.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	w.with(func() {
		if !slices.Equal(w.runs, want) {
			w.t.Errorf("at %s: got the backups %q, want %q", time.Now().UTC().Format("15:04"), w.runs, want)
		}
		w.runs = nil
	})
}

func (w *world) wantProblems(want string) {
	w.t.Helper()
	var got []string
	w.with(func() {
		for _, problems := range w.problems {
			for _, p := range problems {
				got = append(got, string(p.Code))
			}
		}
	})
	if slices.Sort(got); strings.Join(got, " ") != want {
		w.t.Errorf("got the problems %v, want %q", got, want)
	}
}

func TestSchedule_FirstBackupThenCron(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]any{"full": "30 * * * *", "incremental": "*/10 * * * *"})
		w.start("a")
		w.start("b")
		w.after(45*time.Minute, "full a 00:00", "incr a 00:10", "incr a 00:20", "full a 00:30", "incr a 00:40")
		w.wantProblems("")
	})
}

func TestSchedule_OneCatchUpAfterDowntime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]any{"full": "0 */6 * * *", "incremental": "0 * * * *"})
		a := w.start("a")
		w.after(5*time.Minute, "full a 00:00")
		a.stop()
		w.after(50 * time.Hour)
		w.start("a")
		w.after(10*time.Minute, "full a 02:05")
	})
}

func TestSchedule_OneNewRunAfterRoleChange(t *testing.T) {
	for name, lose := range map[string]func(*world, *agent){
		"switchover": func(*world, *agent) {},
		"failover": func(w *world, a *agent) {
			a.stop()
			w.apply(dcs.Op{Key: dcs.MemberKey("a"), Delete: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, nil)
				a := w.start("a")
				w.start("b")
				w.after(3*time.Minute, "full a 00:00")
				if _, err := a.host.Start(t.Context(), backupapi.Kind, []byte(`{"type": "differential"}`)); err != nil {
					t.Fatal(err)
				}
				w.after(10*time.Second, "diff a 00:03")
				lose(w, a)
				w.with(func() { w.leader = "b" })
				w.after(10*time.Minute, "diff b 00:03")
				w.wantProblems("")
			})
		})
	}
}

func TestSchedule_AgentRestartResumesOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		a := w.start("a")
		w.after(30*time.Second, "full a 00:00")
		a.stop()
		w.start("a")
		w.after(5*time.Minute, "full a 00:00")
		records, _ := feature.NewRecords(w.store).List(t.Context())
		if len(records) != 1 || records[0].Attempts != 2 || records[0].Status != feature.Succeeded {
			t.Errorf("got the operations %+v, want one with two attempts", records)
		}
	})
}

func TestSchedule_FailureIsReportedAndRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.fail = errors.New("no space left")
		w.start("a")
		w.after(4*time.Minute, "full a 00:00", "full a 00:00", "full a 00:00", "full a 00:01", "full a 00:02")
		w.wantProblems("backup_failed")
		w.with(func() { w.fail = nil })
		w.after(10*time.Minute, "full a 00:05")
		w.wantProblems("")
	})
}

func TestSchedule_NothingExpiresUntilBackupIsReadBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.apply(dcs.Op{Key: dcs.KeyLeader, Value: []byte("a")})
		wantExpiries := func(want int) {
			t.Helper()
			w.with(func() {
				if w.expiries != want {
					t.Errorf("the retention was applied %d times, want %d", w.expiries, want)
				}
			})
		}
		w.unreadable = pgstate.LSN(segment).String() // the first one
		w.start("a")
		w.after(90*time.Second, "full a 00:00", "full a 00:01")
		w.wantProblems("backup_failed")
		wantExpiries(0)
		w.after(10 * time.Minute) // the second backup is readable
		w.wantProblems("")
		wantExpiries(1)
	})
}

func TestSchedule_FullBackupAfterGapOrRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.start("a")
		b := w.start("b")
		w.after(2*time.Minute, "full a 00:00")
		w.with(func() { w.archive(1) })
		w.after(time.Minute, "full a 00:02")
		w.wantProblems("archive_gap")
		if err := b.RequestFull(t.Context(), "restored"); err != nil { // while that backup is running
			t.Fatal(err)
		}
		w.after(15*time.Minute, "full a 00:03")
		w.wantProblems("")
	})
}

func TestSchedule_SlowListingDelaysNoBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]any{"differential": "0 * * * *"})
		w.listTime = 40 * time.Minute
		a := w.start("a")
		w.after(59*time.Minute, "full a 00:00")
		a.stop()
		w.start("a")
		w.after(45*time.Minute, "diff a 01:00")
		w.wantProblems("")
	})
}

func TestRetention_ChangeAppliesWithoutBackup(t *testing.T) {
	for name, tt := range map[string]struct {
		newest   func(*backupapi.Backup)
		expiries int
		problems string
	}{
		"sound":          {func(*backupapi.Backup) {}, 1, ""},
		"damaged":        {func(b *backupapi.Backup) { b.PageErrors = true }, 0, "backup_expiry_failed"},
		"other timeline": {func(b *backupapi.Backup) { b.Timeline = 2 }, 0, "backup_expiry_failed backup_failed"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, nil)
				w.apply(dcs.Op{Key: dcs.KeyLeader, Value: []byte("a")})
				a := w.start("a")
				w.after(2*time.Minute, "full a 00:00")
				a.stop() // the next agent must find the change
				w.expiries, w.retention, w.fail = 0, "less", errors.New("no space left")
				tt.newest(&w.catalog.Backups[0])
				w.start("a")
				time.Sleep(5 * time.Minute)
				synctest.Wait()
				if w.wantProblems(tt.problems); w.expiries != tt.expiries {
					t.Errorf("got %d expiries, want %d", w.expiries, tt.expiries)
				}
			})
		})
	}
}

// Otherwise the retention would replace all good backups with useless ones.
func TestSchedule_BackupThatDoesNotHelpIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.catalog.SystemID = 7 // no backup matches it
		w.start("a")
		w.after(20*time.Minute, "full a 00:00", "full a 00:01")
	})
}

func TestSchedule_CanceledBackupIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.start("a")
		w.after(30*time.Second, "full a 00:00")
		if _, err := feature.NewRecords(w.store).Cancel(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		w.after(15 * time.Minute)
	})
}

func TestSchedule_WaitsForGateButNotForWriteTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.probe, w.precondition = errors.New("invalid command"), errors.New("another cluster")
		w.start("a")
		w.after(2 * time.Minute)
		w.with(func() { w.precondition = nil })
		w.after(time.Minute, "full a 00:02")
		w.wantProblems("backup_repository_unusable")
		w.with(func() { w.probe = nil })
		w.after(time.Minute)
		w.wantProblems("")
	})
}

func TestSchedule_ContinuesWithUnlistedWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]any{"differential": "0 * * * *"})
		w.list = repo.ErrUnlistedWAL
		w.start("a")
		w.after(90*time.Minute, "full a 00:00", "diff a 01:00")
		w.wantProblems("backup_repository_unusable")
		w.with(func() { w.list = nil })
		w.after(2 * time.Minute)
		w.wantProblems("")
	})
}

func TestSchedule_OtherJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.precondition = errors.New("another cluster") // does not affect other jobs
		a := w.start("a", func(host *feature.Host, m *Manager) {
			host.AddOperation(feature.Operation{Kind: "dump", Run: func(context.Context, feature.Env, *feature.Execution) (any, error) {
				w.with(func() { w.runs = append(w.runs, time.Now().UTC().Format("15:04")) })
				return "done", nil
			}})
			m.AddJob(Job{Kind: "dump", Immediately: true, Schedule: func(config.Backup) config.Schedule {
				return config.Schedule{Interval: 5 * time.Minute}
			}})
		})
		w.after(12*time.Minute, "00:00", "00:05", "00:10")
		jobs := a.Overview(t.Context()).Jobs
		if len(jobs) != 1 || string(jobs[0].Result) != `"done"` || jobs[0].Next.UTC().Format("15:04") != "00:15" {
			t.Errorf("got the jobs %+v", jobs)
		}
	})
}

func TestSchedule_RecordsRequestedRunWithoutSchedule(t *testing.T) {
	job := Job{Kind: "verify", OnRequest: true, Schedule: func(config.Backup) config.Schedule { return config.Schedule{} }}
	list, now := entries(newWorld(t, map[string]any{"full": "0 2 * * 0"}).settings, []Job{job}), time.Now()
	s := readState(dcs.Snapshot{})
	records := []feature.Record{
		{ID: 1, Kind: job.Kind, Status: feature.Succeeded, FinishedAt: now},
		{ID: 2, Kind: job.Kind, Status: feature.Interrupted},
	}
	s.record(list, records, now)
	if got := s.Jobs[job.Kind].LastSuccess; !got.Equal(now) {
		t.Errorf("last success = %v, want %v", got, now)
	}
	if runs := s.due(list, records, repoStatus{}, now); len(runs) > 0 {
		t.Errorf("a job without a schedule is due: %+v", runs)
	}
}

func TestBackup_ReplacedLeaderRemovesNoBackup(t *testing.T) {
	for holder, want := range map[string]int{"a": 1, "b": 0} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, map[string]any{"full": "30 * * * *"})
			w.apply(dcs.Op{Key: dcs.KeyLeader, Value: []byte(holder)})
			w.start("a") // it holds its lease in both cases
			w.after(5*time.Minute, "full a 00:00")
			w.with(func() {
				if w.expiries != want {
					t.Errorf("%s has the leader key: got %d expiries, want %d", holder, w.expiries, want)
				}
			})
		})
	}
}
