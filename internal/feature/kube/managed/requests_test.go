package managed

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/feature"
)

type member struct {
	name  string
	leads bool
}

func (m member) State() feature.State {
	return feature.State{Name: m.name, Joined: true, Writable: m.leads}
}

func (m member) LeaderFor() time.Duration {
	if m.leads {
		return time.Minute
	}
	return 0
}

// fixture is a store with the registered members a and b.
type fixture struct {
	t     *testing.T
	store feature.Store
}

func newFixture(t *testing.T) fixture {
	t.Helper()
	f := fixture{t, memory.NewServer(func() time.Duration { return 0 }).Store("/service/pg")}
	register := []dcs.Op{{Key: dcs.PrefixMembers + "a", Value: []byte("{}")}, {Key: dcs.PrefixMembers + "b", Value: []byte("{}")}}
	if _, err := f.store.Apply(t.Context(), dcs.Txn{Then: register}); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f fixture) state() *cluster.State {
	snapshot, err := f.store.Load(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	return cluster.Decode(snapshot, "pg")
}

// request passes a switchover to a member that has observed state, and returns the record once all work is blocked.
func (f fixture) request(q *requests, m member, state *cluster.State, id string) report.Result {
	f.t.Helper()
	env := feature.Env{Member: m, Store: f.store, Log: zap.NewNop()}
	if err := q.start(f.t.Context(), env, state, []report.Request{{Action: report.Switchover, ID: id}}); err != nil {
		f.t.Fatal(err)
	}
	synctest.Wait()
	records, _ := requestsKey.In(f.state().Snapshot)
	if r := find(records, report.Switchover); r != nil {
		return r.Result
	}
	return report.Result{}
}

func TestRequests_RunOncePerID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		var runs atomic.Int32
		perform := func(context.Context, report.Request) (string, error) {
			if runs.Add(1) == 2 {
				panic("broken")
			}
			return "done", nil
		}
		stale := f.state()
		for _, step := range []struct {
			name      string
			member    member
			state     func() *cluster.State
			id, want  string
			totalRuns int32
		}{
			{"no leader", member{"a", false}, f.state, "1", "", 0},
			{"first", member{"a", true}, f.state, "1", report.Succeeded, 1},
			{"after a restart", member{"a", true}, f.state, "1", report.Succeeded, 1},
			{"next leader with an old snapshot", member{"b", true}, func() *cluster.State { return stale }, "1", report.Succeeded, 1},
			{"panic", member{"b", true}, f.state, "2", report.Failed, 2},
			{"no retry", member{"b", true}, f.state, "2", report.Failed, 2},
			{"reverted commit", member{"b", true}, f.state, "1", report.Failed, 2},
			{"new", member{"b", true}, f.state, "3", report.Succeeded, 3},
		} {
			got := f.request(&requests{perform: perform}, step.member, step.state(), step.id)
			if got.State != step.want || runs.Load() != step.totalRuns {
				t.Errorf("%s: got %+v after %d runs", step.name, got, runs.Load())
			}
		}
	})
}

func TestRequests_InterruptedOneIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		hang := func(ctx context.Context, _ report.Request) (string, error) {
			<-ctx.Done()
			return "", errors.New("stopped")
		}
		running := &requests{perform: hang}
		f.request(running, member{"a", true}, f.state(), "1")
		for name, q := range map[string]*requests{"a": running, "b": {}} {
			if got := f.request(q, member{name, true}, f.state(), "2"); got.ID != "1" || got.State != report.Running {
				t.Errorf("%s does not wait for the running request: %+v", name, got)
			}
		}
		got := f.request(&requests{}, member{"a", true}, f.state(), "1")
		if got.State != report.Failed || !strings.Contains(got.Message, "the outcome is unknown") {
			t.Errorf("after a restart of the agent: %+v", got)
		}
	})
}

func TestCheckCurrent_RefusesOvertakenRequests(t *testing.T) {
	event := time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)
	changes, _ := json.Marshal(history.Log{RoleChanges: []history.RoleChange{{Epoch: 2, To: "b", Time: event}}})
	plan, _ := json.Marshal(backupclient.RestorePlan{Created: event})
	state := cluster.Decode(dcs.Snapshot{KVs: []dcs.KV{{Key: string(history.Key), Value: changes}}}, "pg")
	state.Restore.ID, state.Restore.Plan = 1, string(plan)
	for _, action := range []string{report.Switchover, report.AcceptRestore, report.AbandonRestore, report.Backup} {
		for name, tt := range map[string]struct {
			made, now time.Duration // after the event
			current   bool
		}{
			"prompt": {time.Minute, 2 * time.Minute, true}, "late": {time.Minute, time.Hour, false}, "before": {-time.Minute, 0, false},
		} {
			err := checkCurrent(report.Request{Action: action, Time: event.Add(tt.made)}, state, event.Add(tt.now))
			if (err == nil) != (tt.current || action == report.Backup) {
				t.Errorf("%s, %s: got the error %v", action, name, err)
			}
		}
	}
}
