package agent

import (
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

func TestHeartbeatMessage_MatchesPatroni(t *testing.T) {
	leader := election.View{Self: election.Self{Name: "a"}, LeaderLease: election.LeaderLease{Revision: 1, Lease: 1}}
	leader.Store.Cluster.Leader.Name = "a"
	leader.Local = election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary}
	standby := leader
	standby.Self.Name, standby.LeaderLease, standby.Local.Role = "b", election.LeaderLease{}, pgstate.RoleStandby
	paused, standbyLeader, remote, busy := leader, leader, standby, standby
	paused.Policy.Pause = true
	standbyLeader.Policy.StandbyCluster, standbyLeader.Local.Role, remote.Policy.StandbyCluster = true, pgstate.RoleStandby, true
	busy.Job.Kind = election.JobPromote
	reason := election.Plan{Reason: "probing the other members"}
	alone := standby
	alone.Store.Cluster.Leader.Name = ""
	for _, test := range []struct {
		view      election.View
		act       election.Action
		storeDown bool
		want      string
	}{
		{leader, nil, false, "no action. I am (a), the leader with the lock"},
		{paused, nil, false, "PAUSE: no action. I am (a), the leader with the lock"},
		{standbyLeader, nil, false, "no action. I am (a), the standby leader with the lock"},
		{standby, nil, false, "no action. I am (b), a secondary, and following a leader (a)"},
		{remote, nil, false, "no action. I am (b), a secondary, and following a standby leader (a)"},
		{standby, election.Promote{}, false, "promoted self to leader by acquiring session lock"},
		{busy, nil, false, "promote in progress"},
		{leader, election.Demote{}, false, "demoting self because I do not have the lock and I was a leader"},
		{leader, election.Demote{}, true, "demoted self because DCS is not accessible and I was a leader"},
		{standby, nil, true, "DCS is not accessible"},
		{alone, nil, false, "probing the other members"},
	} {
		plan := reason
		plan.Actions = []election.Action{test.act}
		got, steady := heartbeatMessage(&test.view, &plan, test.storeDown)
		if got != test.want || steady != strings.Contains(test.want, "no action. ") {
			t.Errorf("got %q (steady: %t), want %q", got, steady, test.want)
		}
	}
}

func TestLogHeartbeat_OncePerLoopWait(t *testing.T) {
	for _, test := range []struct {
		enabled, deduplicate bool
		want                 int
	}{{false, false, 0}, {true, false, 3}, {true, true, 1}} {
		core, logs := observer.New(zapcore.InfoLevel)
		a := newIdleAgent(t, Options{Log: zap.New(core)})
		a.facts.Config.Pgha.HeartbeatLog, a.facts.Config.Log.DeduplicateHeartbeatLogs = test.enabled, test.deduplicate
		v := election.View{
			Now: time.Hour, Policy: election.Policy{LoopWait: 4 * time.Second}, LeaderLease: election.LeaderLease{Revision: 1, Lease: 1},
		}
		v.Local = election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary}
		for range 9 { // one decision per second
			a.logHeartbeat(&v, &election.Plan{})
			v.Now += time.Second
		}
		if got := logs.FilterMessageSnippet("the leader with the lock").Len(); got != test.want || logs.Len() != got {
			t.Errorf("%+v: logged %d times: %v", test, got, logs.All())
		}
	}
}
