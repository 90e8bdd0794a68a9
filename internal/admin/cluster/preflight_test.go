package cluster

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// ledByA returns a cluster of two running members in which a is the leader.
func ledByA() *State {
	c := &State{Scope: "demo", Cluster: election.Cluster{Leader: election.Leader{Present: true, Name: "a"}}}
	for _, name := range []string{"a", "b"} {
		c.Members = append(c.Members, Member{Member: election.Member{Name: name, State: election.StateRunning}})
	}
	return c
}

func TestPreflight_ReportsMemberResponses(t *testing.T) {
	const fix, useFailover = "fix the cause, or choose another candidate", "choose another candidate; pghactl failover " +
		"--candidate b has fewer preconditions, but may lose transactions"
	switchover, failover := Move{Leader: "a", Candidate: "b"}, Move{Candidate: "b", Failover: true}
	notInSet := api.PghaStatus{RefusesSwitchover: "not in the set"}
	for _, r := range []struct {
		name   string
		move   Move
		status api.PghaStatus
		err    error
		want   Check
	}{
		{"candidate accepts", switchover, api.PghaStatus{}, nil, passed("the agent of b responds: replica, running")},
		{"candidate is unreachable", switchover, api.PghaStatus{}, errors.New("timeout"), warning("the agent of b does not respond: timeout")},
		{"candidate is busy", switchover, api.PghaStatus{Job: api.Job{Kind: "clone", Detail: "from a"}}, nil, warning("member b is busy: member b: clone from a")},
		{"candidate refuses only a switchover", switchover, notInSet, nil, refused("", useFailover, "member b cannot become the leader: not in the set")},
		{"failover to that candidate", failover, notInSet, nil, passed("the agent of b responds: replica, running")},
		{"candidate refuses a failover", failover, api.PghaStatus{RefusesFailover: "no fencer"}, nil, refused("", fix, "member b cannot become the leader: no fencer")},
		{"the leader's refusal is ignored", Move{Leader: "a"}, notInSet, nil, passed("the agent of a responds: replica, running")},
		{
			"no member is queried after a stop",
			Move{Leader: "b"},
			api.PghaStatus{},
			nil,
			refused("leader name does not match", "the leader is a", "member b is not the leader of cluster demo"),
		},
	} {
		checks := ledByA().Preflight(r.move, func(Member) (api.Status, error) {
			return api.Status{Role: "replica", State: election.StateRunning, Pgha: r.status}, r.err
		})
		if got := checks[len(checks)-1]; !reflect.DeepEqual(got, r.want) {
			t.Errorf("%s: got %+v, want %+v", r.name, got, r.want)
		}
	}
}

func TestValidate_WarnsIfFailoverUndoesRestore(t *testing.T) {
	for timeline, want := range map[pgstate.Timeline]bool{2: true, 3: false, 4: false} {
		c := ledByA()
		c.Leader, c.Restore.Floor, c.Members[1].Timeline = election.Leader{}, 3, timeline
		checks := c.Validate(Move{Candidate: "b", Failover: true})
		got := slices.ContainsFunc(checks, func(check Check) bool {
			return check.Severity == problem.Warning && strings.Contains(check.Summary, "UNDOES THE RESTORE")
		})
		if got != want {
			t.Errorf("candidate on timeline %d: got %+v", timeline, checks)
		}
	}
}

func TestCheckReported_WarnsAboutFailingArchive(t *testing.T) {
	if got := CheckReported("a", []problem.Problem{{Code: problem.ScriptFailed}}); len(got) != 0 {
		t.Errorf("got %+v", got)
	}
	if got := CheckReported("a", []problem.Problem{{Code: problem.ArchivingFailed}}); len(got) != 1 || got[0].Severity == problem.Critical {
		t.Errorf("got %+v", got)
	}
}
