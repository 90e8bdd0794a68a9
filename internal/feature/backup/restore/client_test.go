package restore

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// snapshotStore is a store without leases that starts from a snapshot.
type snapshotStore struct{ dcs.Snapshot }

func (s *snapshotStore) Load(context.Context) (dcs.Snapshot, error) { return s.Snapshot, nil }

func (s *snapshotStore) Apply(_ context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	for _, c := range txn.If {
		if !c.Holds(s.Get(c.Key)) {
			return dcs.TxnResult{}, nil
		}
	}
	for _, op := range txn.Then {
		old, _ := s.Get(op.Key)
		kvs := []dcs.KV{{Key: op.Key, Value: op.Value, ModRevision: old.ModRevision + 1}}
		for _, kv := range s.KVs {
			if kv.Key != op.Key {
				kvs = append(kvs, kv)
			}
		}
		s.KVs = kvs
	}
	return dcs.TxnResult{Done: true}, nil
}

// primary is a member that leads and accepts writes.
type primary struct{}

func (primary) State() feature.State     { return feature.State{Name: "a", Writable: true} }
func (primary) LeaderFor() time.Duration { return time.Second }

// listingTool is a backup tool that only lists a repository.
type listingTool struct {
	repo.Tool
	list      func(context.Context) (repo.Catalog, error)
	archiving error
}

func (listingTool) CanRestore(repo.RestoreOptions) error { return nil }

func (listingTool) Repos() []string               { return []string{"repo1"} }
func (t listingTool) Check(context.Context) error { return t.archiving }
func (t listingTool) Catalog(ctx context.Context, _ string) (repo.Catalog, error) {
	return t.list(ctx)
}

func plannerOf(store *snapshotStore, list func(context.Context) (repo.Catalog, error)) Planner {
	return Planner{
		Tool: func() repo.Tool { return listingTool{list: list} }, Member: primary{},
		Snapshot: func() dcs.Snapshot { return store.Snapshot }, Major: func() (int, error) { return 15, nil },
		Timeline: func() pgstate.Timeline { return 1 },
	}
}

func oneBackup(major int) func(context.Context) (repo.Catalog, error) {
	return func(context.Context) (repo.Catalog, error) {
		return repo.Catalog{
			Repo: "repo1", SystemID: 7000000000000000001, Major: major, SegmentSize: 16 << 20,
			Segments: []repo.Segment{{Timeline: 1, Start: 16 << 20, Archived: time.Now()}},
			Backups: []backupapi.Backup{{
				Name: "first", Timeline: 1, StartLSN: 16<<20 + 40, StopLSN: 16<<20 + 400, SystemID: 7000000000000000001, Major: major,
			}},
		}, nil
	}
}

func TestPlanner_RejectsForeignBackups(t *testing.T) {
	latest := PlanRequest{Target: config.RecoveryTarget{ToLatest: true}}
	for want, p := range map[string]Planner{
		"PostgreSQL 14":   plannerOf(&snapshotStore{stateOf(nil).Snapshot}, oneBackup(14)),
		"database system": plannerOf(&snapshotStore{stateOf(map[string]string{"initialize": "7000000000000000002"}).Snapshot}, oneBackup(15)),
	} {
		if _, err := p.Plan(t.Context(), latest); err == nil || !strings.Contains(err.Error(), want) || !permanent(err) {
			t.Errorf("got error %v, want a permanent one with %q", err, want)
		}
	}
}

func TestPlanner_RefusesRepositoryOfAnotherCluster(t *testing.T) {
	for identity, refused := range map[string]bool{`{"id":"x"}`: false, `{"id":"x","copy_of":"y"}`: true, `{"id":"x","owner":"y"}`: true} {
		store := &snapshotStore{stateOf(map[string]string{string(ownership.Key): identity}).Snapshot}
		_, err := plannerOf(store, oneBackup(15)).Plan(t.Context(), PlanRequest{Target: config.RecoveryTarget{ToLatest: true}})
		if (err != nil) != refused || permanent(err) != refused {
			t.Errorf("%s: got error %v, want a permanent refusal: %t", identity, err, refused)
		}
	}
}

// The leader has not inspected the repository since cluster y adopted it.
func TestPlanner_RefusesRepositoryThatWasTakenOver(t *testing.T) {
	list := func(ctx context.Context) (repo.Catalog, error) {
		c, err := oneBackup(15)(ctx)
		c.Backups[0].Annotations = map[string]string{repo.OwnerAnnotation: "y"}
		return c, err
	}
	for identity, refused := range map[string]bool{`{"id":"x"}`: true, `{"id":"y"}`: false, `{"id":"x","superseded":"first"}`: false} {
		store := &snapshotStore{stateOf(map[string]string{string(ownership.Key): identity}).Snapshot}
		_, err := plannerOf(store, list).Plan(t.Context(), PlanRequest{Target: config.RecoveryTarget{ToLatest: true}})
		if (err != nil) != refused || permanent(err) != refused {
			t.Errorf("%s: got error %v, want a permanent refusal: %t", identity, err, refused)
		}
	}
}

// A segment that a lagging archiver stored after the target time need not hold all commits before that time.
func TestPlanner_EndOfIncompleteArchiveIsNotTheTarget(t *testing.T) {
	target := config.RecoveryTarget{ToTime: time.Now().Add(-time.Minute).Format(time.RFC3339)}
	for _, archiving := range []error{nil, errors.New("timed out")} {
		p := plannerOf(&snapshotStore{stateOf(nil).Snapshot}, nil)
		p.Tool = func() repo.Tool { return listingTool{list: oneBackup(15), archiving: archiving} }
		plan, err := p.Plan(t.Context(), PlanRequest{Target: target})
		if s := SelectionOf(plan); err != nil || s.Truncated != (archiving != nil) || s.Current != (archiving == nil) {
			t.Errorf("archiving error %v: got %+v, error %v", archiving, s, err)
		}
	}
}

func TestPlanner_HungRepositoryTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := plannerOf(&snapshotStore{}, func(ctx context.Context) (repo.Catalog, error) {
			<-ctx.Done()
			return repo.Catalog{}, ctx.Err()
		})
		w := httptest.NewRecorder()
		hung.route().ServeHTTP(w, httptest.NewRequest(http.MethodPost, PlanPath, strings.NewReader(`{"target":{"to_latest":true}}`)))
		if w.Code != http.StatusServiceUnavailable {
			t.Errorf("got %d %s, want 503", w.Code, w.Body)
		}
	})
}

func TestWaitAccepted_WithdrawsAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &snapshotStore{stateOf(map[string]string{
			dcs.KeyRestore: `{"id":1,"member":"b","phase":"ready","accept_epoch":0}`,
		}).Snapshot}
		c := Client{Admin: admin.New(admin.Options{Store: store}), Store: store, Progress: func(string, int64, int64) {}}
		_, err := c.WaitAccepted(t.Context(), 1)
		if r := dcs.Decode(store.Snapshot).Restore; err == nil || r.Accept || r.Phase != election.RestoreReady {
			t.Errorf("got error %v and %+v, want an error and a ready restore without an acceptance", err, r)
		}
	})
}

func TestClient_InterruptWithdrawsOnlyOwnAcceptance(t *testing.T) {
	store := &snapshotStore{stateOf(map[string]string{
		dcs.KeyRestore: `{"id":1,"member":"absent","phase":"requested","accept_epoch":0}`,
	}).Snapshot}
	c := Client{Admin: admin.New(admin.Options{Store: store}), Store: store, Progress: func(string, int64, int64) {}}
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	if _, err := c.WaitReady(ctx, 1); err == nil || !dcs.Decode(store.Snapshot).Restore.Accept {
		t.Fatalf("got error %v, want an interrupted observer to leave the acceptance", err)
	}
	_, err := c.WaitPrimary(ctx, 1)
	if r := dcs.Decode(store.Snapshot).Restore; err == nil || !strings.Contains(err.Error(), "withdrawn") || r.Accept || !r.Active() {
		t.Errorf("got error %v and %+v, want an active restore without an acceptance", err, r)
	}
}

type memoryFiles map[string][]byte

func (m memoryFiles) SaveJSON(name string, value any) (err error) {
	m[name], err = json.Marshal(value)
	return err
}

func (m memoryFiles) LoadJSON(name string, value any) error {
	if m[name] == nil {
		return fs.ErrNotExist
	}
	return json.Unmarshal(m[name], value)
}

type ignoredProblems struct{}

func (ignoredProblems) Set(string, ...problem.Problem) {}
func (ignoredProblems) Clear(string)                   {}

func declaredOf(store *snapshotStore, files memoryFiles, list func(context.Context) (repo.Catalog, error)) func() error {
	d := &Declared{Planner: plannerOf(store, list), Store: store, State: files, Settings: func() config.Restore {
		return config.Restore{ID: "once", Accept: true, RecoveryTarget: config.RecoveryTarget{ToLatest: true}}
	}}
	return func() error {
		return d.run(context.Background(), feature.Env{Member: primary{}, Log: zap.NewNop(), Problems: ignoredProblems{}})
	}
}

func TestDeclared_DoesNotRepeatAfterEtcdIsLost(t *testing.T) {
	files := memoryFiles{}
	for _, want := range []bool{true, false} {
		store := &snapshotStore{stateOf(nil).Snapshot}
		err := declaredOf(store, files, oneBackup(15))()
		if c := dcs.Decode(store.Snapshot); err != nil || c.AcceptPending() != want {
			t.Fatalf("got error %v and %+v, want a request: %t", err, c.Restore, want)
		}
	}
}

func TestDeclared_GivesUpInsteadOfRunningLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, outageEnds := &snapshotStore{stateOf(nil).Snapshot}, time.Now().Add(time.Hour)
		run := declaredOf(store, memoryFiles{}, func(ctx context.Context) (repo.Catalog, error) {
			if time.Now().Before(outageEnds) {
				return repo.Catalog{}, errors.New("the repository is unavailable")
			}
			return oneBackup(15)(ctx)
		})
		if err := run(); err == nil || storedIDs(store.Snapshot)["once"] != "" {
			t.Fatalf("got error %v and IDs %v after the first failure, want a retry", err, storedIDs(store.Snapshot))
		}
		for range 120 {
			time.Sleep(time.Minute)
			_ = run()
		}
		if r := dcs.Decode(store.Snapshot).Restore; r.Active() || !strings.Contains(storedIDs(store.Snapshot)["once"], "unavailable") {
			t.Errorf("got %+v and IDs %v, want a refusal", r, storedIDs(store.Snapshot))
		}
	})
}
