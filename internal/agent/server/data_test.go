package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// sources is a fake for the other members and the data volume.
type sources struct {
	agenttest.Calls
	info   map[string]postgres.SourceInfo // a missing member does not respond
	lost   postgres.Divergence
	volume pgstate.Volume
	// compareErr and saveErr are returned by Divergence and SaveDivergedWAL.
	compareErr, saveErr error
	checkErr            error // of CheckPages
	// failAt is the first leader check that fails, counted from one. Zero means none.
	failAt, calls int
	afterKeeping  func()
}

func (s *sources) IdentifySource(ctx context.Context, src postgres.Source) (postgres.SourceInfo, error) {
	info, ok := s.info[src.Name]
	if !ok {
		<-ctx.Done()
	}
	return info, ctx.Err()
}

func (s *sources) Divergence(context.Context, postgres.Source) (postgres.Divergence, error) {
	return s.lost, s.compareErr
}

func (s *sources) CheckPages(context.Context, postgres.Source, int, postgres.Progress) (int64, error) {
	return 0, s.checkErr
}

func (s *sources) WhileSameLeader(ctx context.Context, _ *election.View, _ time.Duration) (context.Context, context.CancelFunc) {
	return context.WithCancel(ctx)
}

func (s *sources) Volumes(context.Context, postgres.ClonePlan) ([]pgstate.Volume, error) {
	return []pgstate.Volume{s.volume}, nil
}

func (s *sources) SaveDivergedWAL(_ postgres.Divergence, reserve int64) (path string, howto []string, err error) {
	s.Record("keep the WAL and leave %d", reserve)
	if s.afterKeeping != nil {
		s.afterKeeping()
	}
	return "", nil, s.saveErr
}

func (s *sources) ConfirmDestructive(context.Context, *election.View) error {
	if s.calls++; s.failAt != 0 && s.calls >= s.failAt {
		return errBroken
	}
	return nil
}

// ledByB returns the view of member a on cluster 42, in which b is the leader on timeline 2 and c follows it.
func ledByB() (*election.View, *sources) {
	v := &election.View{Self: election.Self{Name: "a"}}
	v.Store.Cluster.Initialize = election.Initialize{State: election.BootstrapDone, SystemID: "42"}
	v.Store.Cluster.Leader = election.Leader{Present: true, Name: "b"}
	v.Store.Cluster.Members = []election.Member{{Name: "b", ConnURL: "postgres://b/"}, {Name: "c", ConnURL: "postgres://c/"}}
	history := pgstate.History{{Timeline: 1, Switch: 100}}
	return v, &sources{info: map[string]postgres.SourceInfo{
		"b": {SystemID: 42, Timeline: 2, History: history, InRecovery: pgstate.No},
		"c": {SystemID: 42, Timeline: 2, History: history, InRecovery: pgstate.Yes},
	}}
}

func TestVerifySources_RequiresLeadersHistory(t *testing.T) {
	recovers := func(i *postgres.SourceInfo) { i.InRecovery = pgstate.Yes }
	foreign := func(i *postgres.SourceInfo) { i.SystemID = 43 }
	for name, r := range map[string]struct {
		from, unresponsive, changed string
		change                      func(*postgres.SourceInfo)
		standbyCluster              bool
		refused                     string
	}{
		"the leader":                        {from: "b"},
		"a standby that follows it":         {from: "c"},
		"unresponsive source":               {from: "c", unresponsive: "c", refused: "could not connect"},
		"standby of an unresponsive leader": {from: "c", unresponsive: "b", refused: "could not connect"},
		"another system":                    {from: "b", changed: "b", change: foreign, refused: "has system identifier 43"},
		"a leader of another system":        {from: "c", changed: "b", change: foreign, refused: "has system identifier 43"},
		"a leader before its promotion":     {from: "b", changed: "b", change: recovers, refused: "not been promoted yet"},
		"a standby of such a leader":        {from: "c", changed: "b", change: recovers, refused: "is not a primary"},
		"the leader of a standby cluster":   {from: "b", changed: "b", change: recovers, standbyCluster: true},
		"a standby of a standby cluster":    {from: "c", changed: "b", change: recovers, standbyCluster: true},
		"a standby on an old timeline":      {from: "c", changed: "c", change: func(i *postgres.SourceInfo) { i.Timeline = 1 }, refused: "does not follow"},
		"another timeline of that number": {
			from: "c", changed: "c", change: func(i *postgres.SourceInfo) { i.History = pgstate.History{{Timeline: 1, Switch: 99}} }, refused: "does not follow",
		},
		"the remote cluster needs no leader": {
			from: pgstate.RemoteCluster, unresponsive: "b", changed: pgstate.RemoteCluster, change: func(i *postgres.SourceInfo) { i.SystemID = 42 },
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			v, others := ledByB()
			v.Policy.StandbyCluster = r.standbyCluster
			if info := others.info[r.changed]; r.change != nil {
				r.change(&info)
				others.info[r.changed] = info
			}
			delete(others.info, r.unresponsive)
			err := (&serverData{against: others}).verifySources(t.Context(), v, postgres.Source{Name: r.from})
			if (err != nil) != (r.refused != "") || err != nil && (!strings.Contains(err.Error(), r.refused) || Classify(err) != election.ClassPeer) {
				t.Errorf("%s: %v, want %q", name, err, r.refused)
			}
		})
	}
}

// replaced is a member whose 100 bytes of data are to be replaced by a clone of the same size. The data has commits
// that the leader lacks.
type replaced struct {
	*serverData
	*sources
	view *election.View
	set  Settings
	dir  string
}

func toBeReplaced(t *testing.T) *replaced {
	t.Helper()
	r := new(replaced)
	r.view, r.sources = ledByB()
	pg, dir := agenttest.OnDisk(t, map[string]string{
		"data/PG_VERSION": "17", "data/global/pg_control": "", "data/base/1": "", "data/pg_wal/00000001.history": "",
		"data.pgha/preserved/20200101T000000.000Z-older/PG_VERSION": "17", "data.pgha/preserved/20200102T000000.000Z-old/PG_VERSION": "17",
	})
	r.dir, r.volume = dir, pgstate.Volume{Path: dir, Need: 100, Current: 100}
	r.lost = postgres.Divergence{Verdict: postgres.VerdictNeedsRewind, LocalLSN: 110, SourceLSN: 200, LostBytes: 10, SourceInRecovery: pgstate.No}
	r.serverData = &serverData{
		Tracker: agenttest.Tracker(), pg: pg, against: r.sources, steps: r.sources, known: func() *election.View { return r.view },
		settings:     func() *Settings { return &r.set },
		reportDamage: func(_ context.Context, member, _ string) { r.Calls.Record("report %s", member) },
		progress:     new(Progress), metrics: noMetrics{}, retry: func(kind election.JobKind) { r.Calls.Record("retry the %s", kind) },
	}
	return r
}

// left lists the directories on disk: "data" if it is in place, then the reasons of the preserved data, oldest first.
func (r *replaced) left() string {
	var names []string
	if _, err := os.Stat(filepath.Join(r.dir, "data/base/1")); err == nil {
		names = append(names, "data")
	}
	preserved, _ := filepath.Glob(filepath.Join(r.dir, "data.pgha/preserved/*"))
	for _, path := range preserved {
		_, reason, _ := strings.Cut(filepath.Base(path), "Z-")
		names = append(names, reason)
	}
	return strings.Join(names, " ")
}

func (r *replaced) reinit()      { r.view.Commands = []election.Command{{Kind: election.CommandReinit}} }
func (r *replaced) nothingLost() { r.lost.LostBytes = 0 }

const untouched = "data older old"

func TestMakeSpace_FollowsRules(t *testing.T) {
	const keeps = "keep the WAL and leave 0"
	for name, row := range map[string]struct {
		change          func(*replaced)
		left, rule, did string
		fails           string
	}{
		"both fit":                       {change: func(r *replaced) { r.volume.Free = 100 }, left: "older old replaced"},
		"it fits, and nothing is lost":   {change: func(r *replaced) { r.volume.Free = 100; r.nothingLost() }, left: "older old nothing-lost"},
		"fits after pruning":             {change: func(r *replaced) { r.volume.Old, r.volume.Superseded = 50, 50 }, left: "replaced", rule: "space.prune"},
		"redundant data supersedes none": {change: func(r *replaced) { r.volume.Old = 100; r.nothingLost() }, left: "old nothing-lost", rule: "space.prune"},
		"commits would be lost":          {change: func(*replaced) {}, left: untouched, fails: "data contains transactions"},
		"the data cannot be compared":    {change: func(r *replaced) { r.nothingLost(); r.compareErr = errBroken }, left: untouched, fails: "may contain"},
		"the leader has everything":      {change: (*replaced).nothingLost, left: "older old", rule: "space.nothing_lost"},
		"operator requested reinit":      {change: (*replaced).reinit, left: "older old", rule: "space.operator", did: keeps},
		"diverged WAL cannot be saved":   {change: func(r *replaced) { r.reinit(); r.saveErr = errBroken }, left: "older old", rule: "space.operator", did: keeps},
		"the clone would not fit anyway": {change: func(r *replaced) { r.reinit(); r.volume.Need++ }, left: untouched, fails: "even without the old data"},
		"preserved data must also be removed": {
			change: func(r *replaced) { r.reinit(); r.volume.Need, r.volume.Old = 130, 30 }, left: "old", rule: "space.operator", did: "keep the WAL and leave 30",
		},
		"the leader has a damaged page":  {change: func(r *replaced) { r.reinit(); r.checkErr = &postgres.DamageError{} }, left: untouched, did: "report b", fails: "last sound copy"},
		"the check fails before pruning": {change: func(r *replaced) { r.volume.Old, r.checkErr = 100, errBroken }, left: untouched, fails: "could not be checked: broken; fix"},
		"the leader has no checksums":    {change: func(r *replaced) { r.nothingLost(); r.checkErr = postgres.ErrNoChecksums }, left: "older old", rule: "space.nothing_lost"},
		"the leader is known to be damaged": {
			change: func(r *replaced) { r.reinit(); r.view.Store.Cluster.Members[0].Degraded = string(problem.DataDamaged) }, left: untouched, fails: "last sound copy",
		},
		"leader lost during the check":   {change: func(r *replaced) { r.volume.Old, r.failAt = 100, 2 }, left: untouched, fails: "broken"},
		"leader lost during measurement": {change: func(r *replaced) { r.volume.Free, r.failAt = 100, 1 }, left: untouched, fails: "broken"},
		"leader lost while WAL is saved": {
			change: func(r *replaced) { r.reinit(); r.volume.Need, r.volume.Old, r.failAt = 130, 30, 3 }, left: untouched, did: "keep the WAL and leave 30", fails: "broken",
		},
		"source changes while WAL is saved": {
			change: func(r *replaced) {
				r.reinit()
				r.afterKeeping = func() { r.info["b"] = postgres.SourceInfo{SystemID: 43} }
			}, left: untouched, did: keeps, fails: "has system identifier 43",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := toBeReplaced(t)
			row.change(r)
			err := r.makeSpace(t.Context(), r.view, postgres.Source{Name: "b"})
			if (err != nil) != (row.fails != "") || err != nil && !strings.Contains(err.Error(), row.fails) {
				t.Errorf("got %v, want %q", err, row.fails)
			}
			if left, did := r.left(), r.Take(); left != row.left || agenttest.FirstRule(r.Tracker) != row.rule || did != row.did {
				t.Errorf("left %q by rule %q, did %q; want %q by %q, %q", left, agenttest.FirstRule(r.Tracker), did, row.left, row.rule, row.did)
			}
		})
	}
}

func TestCheckLeaderEarly_IsNotRepeatedAfterTheStop(t *testing.T) {
	r, src := toBeReplaced(t), postgres.Source{Name: "b"}
	r.reinit()
	r.view.Local.Server, r.checkErr = election.ServerRunning, errBroken
	space, err := r.checkSpace(t.Context(), r.view, src)
	if err != nil || r.checkLeaderEarly(t.Context(), r.view, src, space) == nil {
		t.Fatalf("the leader was not checked: %v", err)
	}
	r.checkErr = nil
	if err := r.checkLeaderEarly(t.Context(), r.view, src, space); err != nil || r.left() != untouched {
		t.Fatalf("%v, left %q", err, r.left())
	}
	r.checkErr = errBroken
	if err := r.makeSpace(t.Context(), r.view, src); err != nil {
		t.Errorf("the leader was checked again: %v", err)
	}
}

// A wrong plan must not remove anything, not even preserved data.
func TestDiscardData_GuardProtectsUniqueData(t *testing.T) {
	r := toBeReplaced(t)
	wrong := election.SpacePlan{Disposition: election.DataRemoved, Prune: true}
	err := r.discardData(t.Context(), r.view, postgres.Source{Name: "b"}, election.Space{Unique: pgstate.Yes}, wrong, r.lost)
	if err == nil || r.left() != untouched {
		t.Errorf("%v, left %q", err, r.left())
	}
}

func TestSpaceWork_RetriesCloneWhenSpaceAppears(t *testing.T) {
	const huge = 1 << 60
	for name, row := range map[string]struct {
		need    int64
		change  func(*replaced)
		did     string
		stillOn bool // the problem is still reported
	}{
		"nothing has changed":       {need: huge, change: func(*replaced) {}, stillOn: true},
		"space was freed":           {need: 1, change: func(*replaced) {}, did: "retry the clone"},
		"operator requested reinit": {need: huge, change: (*replaced).reinit, did: "retry the clone"},
		"clone no longer failing":   {need: 1, change: func(r *replaced) { r.view.Results = nil }},
	} {
		t.Run(name, func(t *testing.T) {
			r := toBeReplaced(t)
			r.volume.Need, r.volume.Current = row.need, row.need
			_, err := r.checkSpace(t.Context(), r.view, postgres.Source{Name: "b"})
			if _, pause := new(Server).Classify(err); pause != spaceRetryDelay || len(r.CloneSpaceProblems()) == 0 {
				t.Fatalf("not refused for lack of space: %v", err)
			}
			r.view.Results = election.Results{{Kind: election.JobClone, Err: err.Error()}}
			row.change(r)
			if do := r.spaceWork(r.view); do != nil {
				if err := do(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if did := r.Take(); did != row.did || (len(r.CloneSpaceProblems()) > 0) != row.stillOn || r.left() != untouched {
				t.Errorf("calls %q, problems %q, left %q", did, r.CloneSpaceProblems(), r.left())
			}
		})
	}
}

func TestRefusedSpace_DelaysOnlyLastingObstacles(t *testing.T) {
	for obstacle, lasting := range map[string]bool{
		"no space left on device": false, "read-only file system": false, "permission denied": false,
		"invalid cross-device link": true,
	} {
		space := election.Space{Unique: pgstate.Yes, MoveError: obstacle}
		err := toBeReplaced(t).refusedSpace(space, election.PlanSpace(space))
		if class, pause := new(Server).Classify(err); class != election.ClassEnv || (pause > 0) != lasting {
			t.Errorf("%v: class %q, additional delay %s", err, class, pause)
		}
	}
}
