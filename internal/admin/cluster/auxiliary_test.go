package cluster

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

func TestBlockers_AuxiliaryMember(t *testing.T) {
	auxiliary := election.Tags{NoFailover: true, NoSync: true}
	for name, tt := range map[string]struct {
		tags    election.Tags
		state   election.MemberState
		voters  []string
		blocked bool
	}{
		"replaying":           {auxiliary, election.StateRunning, nil, false},
		"may confirm commits": {election.Tags{NoFailover: true}, election.StateRunning, nil, true},
		"may lead":            {election.Tags{NoSync: true}, election.StateRunning, nil, true},
		"a voter that leaves": {auxiliary, election.StateRunning, []string{"b"}, true},
		"cannot start":        {auxiliary, election.StateStartFailed, nil, true},
	} {
		c := undisturbed()
		c.Sync.Leader, c.Sync.Standbys = "a", tt.voters
		b := &c.Members[1]
		b.Member.Tags, b.State, b.ReplicationState, b.PendingRestart = tt.tags, tt.state, "", true
		if err := c.CheckDisturbance(Disturbance{}); (err != nil) != tt.blocked {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestDiagnose_DelayedMemberThatReplaysIsNoWarning(t *testing.T) {
	for _, replays := range []bool{true, false} {
		s := newScene()
		s.State.Sync.Standbys = []string{"b"}
		s.State.Members[2].Member.Tags = election.Tags{NoFailover: true, NoSync: true}
		s.server("c", election.StateRunning)
		want := problem.New(problem.NotStreaming, "")
		if replays {
			s.reports("c", problem.ReplayDelayed, "", "")
			want = problem.New(problem.ReplayDelayed, "")
		}
		incidents := slices.DeleteFunc(Diagnose(s.Observation).Incidents, func(p Problem) bool { return p.Member != "c" })
		if len(incidents) != 1 || incidents[0].Code != want.Code || incidents[0].Severity != want.Severity {
			t.Errorf("replays: %t: got the incidents %+v", replays, incidents)
		}
		if got := ProblemsOf(s.State, "c", s.Reports[2].Now.Problems); len(got) != 1 || got[0].Code != want.Code {
			t.Errorf("replays: %t: c exports %+v", replays, got)
		}
	}
}
