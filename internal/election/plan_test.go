package election

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestNextDecision(t *testing.T) {
	led := View{Now: 100 * time.Second, LeaderLease: LeaderLease{Revision: 1, Sent: 95 * time.Second, TTL: 10 * time.Second}, Policy: Policy{Margin: MarginFloor(10 * time.Second)}}
	line := led.LeaderLease.DemoteAt(led.Policy.Margin) - led.Now + time.Millisecond
	for _, r := range []struct {
		name string
		v    View
		p    Plan
		want time.Duration
	}{
		{"the default interval", View{Now: led.Now}, Plan{}, 10 * time.Second},
		{"the plan's wake time", View{Now: led.Now}, Plan{Wake: time.Second}, time.Second},
		{"the margin of the leader lease", led, Plan{}, line},
		{"never immediately", View{Now: led.Now}, Plan{Wake: 1}, 2 * time.Millisecond},
	} {
		if got := NextDecision(&r.v, &r.p, 10*time.Second); got != r.want {
			t.Errorf("%s: got %s, want %s", r.name, got, r.want)
		}
	}
}

// The end of a grace period is no event, and commits may be blocked until the next decision.
func TestNextDecision_WakesWhenLostStandbyCanBeRemoved(t *testing.T) {
	for name, change := range map[string]func(*View){
		"the standbys disconnected": func(v *View) { v.Local.Streamed = []Streamed{{Name: "b", At: v.Now}, {Name: "c", At: v.Now}} },
		"they never connected":      func(v *View) { v.Local.Streamed, v.Local.Since = nil, v.Now },
	} {
		v := syncLeader()
		v.Local.Walsenders = nil
		change(&v)
		p := Decide(v)
		if nextSyncStep(&v).move != syncIdle {
			t.Fatalf("%s: the set changes within the grace period: %s", name, p)
		}
		wait := NextDecision(&v, &p, time.Minute)
		if v.Now += wait; wait != syncGraceFloor || nextSyncStep(&v).move != syncLoosen {
			t.Errorf("%s: the next decision is after %s, want the removal after %s: %s", name, wait, syncGraceFloor, Decide(v))
		}
	}
}

func TestResults_CountsFailuresByKind(t *testing.T) {
	var rs Results
	for i, r := range []struct {
		add  JobResult
		want int
	}{
		{JobResult{Kind: JobStart, Err: "no port"}, 1},
		{JobResult{Kind: JobClone, Err: "no space"}, 1},
		{JobResult{Kind: JobStart, Err: "no port"}, 2},
		{JobResult{Kind: JobStart, Err: "canceled", Class: ClassCanceled}, 2},
		{JobResult{Kind: JobStart}, 0},
		{JobResult{Kind: JobStart, Err: "no port"}, 1},
	} {
		before := slices.Clone(rs)
		next := rs.With(r.add)
		if !slices.Equal(before, rs) {
			t.Fatalf("result %d modifies the previous slice", i)
		}
		rs = next
		v := View{Results: rs}
		if got := v.Result(r.add.Kind).Failures; got != r.want {
			t.Errorf("result %d: %d failures in a row, want %d", i, got, r.want)
		}
	}
	if len(rs) != 2 || rs[0].Kind != JobClone || len(rs.Without(JobStart)) != 1 {
		t.Errorf("got %v", rs)
	}
}

func TestPublishedState_ReflectsServer(t *testing.T) {
	failed := Results{{Kind: JobClone, Err: "no space"}}
	for _, r := range []struct {
		doing   MemberState
		local   Local
		results Results
		pause   bool
		state   MemberState
		role    string
	}{
		{local: Local{Server: ServerRunning, Role: pgstate.RolePrimary}, state: StateRunning, role: "primary"},
		{local: Local{Server: ServerUnresponsive, Role: pgstate.RoleStandby}, state: StateRunning, role: "replica"},
		{doing: StateRestarting, local: Local{Server: ServerDown, Data: DataCluster}, state: StateRestarting, role: "demoted"},
		{local: Local{Server: ServerDown, Data: DataCluster, Signal: true}, results: failed, state: StateStopped, role: "replica"},
		{local: Local{Server: ServerDown}, results: failed, state: StateCreating, role: "uninitialized"},
		{local: Local{Server: ServerDown}, results: Results{{Kind: JobStart, Err: "no port"}}, state: StateStartFailed, role: "uninitialized"},
		{local: Local{Server: ServerDown}, results: Results{{Kind: JobBootstrap, Err: "no locale"}}, state: StateInitFailed, role: "uninitialized"},
		{local: Local{Server: ServerDown, Data: DataCluster, Since: 5}, results: Results{{Kind: JobRestart, Err: "no port", At: 6}, {Kind: JobStart, At: 1}}, state: StateRestartFailed, role: "demoted"},
		{local: Local{Server: ServerDown, Data: DataCluster, Since: 5}, results: Results{{Kind: JobRestart, Err: "no port", At: 6}, {Kind: JobStart, Err: "no port", At: 7}}, state: StateStartFailed, role: "demoted"},
		{local: Local{Server: ServerDown, Data: DataCluster, Since: 5, CleanShutdown: pgstate.No}, results: Results{{Kind: JobRestart, Err: "a bad setting", At: 4}}, state: StateCrashed, role: "demoted"},
		{local: Local{Server: ServerUnresponsive, Role: pgstate.RoleStandby, Since: 5}, results: Results{{Kind: JobStop, Err: "process 7 is left", At: 6}}, state: StateStopFailed, role: "replica"},
		{local: Local{Server: ServerDying, Data: DataCluster, Signal: true, Since: 5}, results: Results{{Kind: JobDemote, Err: "process 7 is left", At: 6}}, state: StateStopFailed, role: "replica"},
		{local: Local{Server: ServerDying, Data: DataCluster, Signal: true, Since: 5}, results: Results{{Kind: JobStop, Err: "canceled", Class: ClassCanceled, At: 6}}, state: StateStopping, role: "replica"},
		{local: Local{Server: ServerRunning, Role: pgstate.RoleStandby, Since: 5}, results: Results{{Kind: JobRestart, Err: "a bad setting", At: 6}}, state: StateRunning, role: "replica"},
		{local: Local{Server: ServerDown, Data: DataCluster, CleanShutdown: pgstate.Yes}, state: StateStopped, role: "demoted"},
		{local: Local{Server: ServerDown, Data: DataCluster, CleanShutdown: pgstate.No}, state: StateCrashed, role: "demoted"},
		{local: Local{Server: ServerDown, Data: DataCluster, CleanShutdown: pgstate.No}, pause: true, state: StateStopped, role: "demoted"},
	} {
		p := Policy{Pause: r.pause}
		if state, role := p.PublishedState(r.doing, &r.local, r.results), r.local.RoleName(); state != r.state ||
			role != r.role {
			t.Errorf("%+v: got %s, %s, want %s, %s", r.local, state, role, r.state, r.role)
		}
	}
}
