package cluster

import (
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi/client"
)

// ledByA is a cluster of two members that run.
func ledByA() *State {
	c := &State{Scope: "demo", Cluster: election.Cluster{Leader: election.Leader{Present: true, Name: "a"}}}
	for _, name := range []string{"a", "b"} {
		c.Members = append(c.Members, Member{Member: election.Member{Name: name, State: election.StateRunning}})
	}
	return c
}

func TestThePreflightEndsWithWhatTheLastMemberSays(t *testing.T) {
	const mend, askLess = "mend that, or choose another candidate", "choose another candidate; pghactl failover --candidate b asks for less, and may lose transactions"
	switchover, failover := Move{Leader: "a", Candidate: "b"}, Move{Candidate: "b", Failover: true}
	notInSet := client.PeerPgha{RefusesSwitchover: "not in the set"}
	for _, r := range []struct {
		name string
		move Move
		says client.PeerPgha
		err  error
		want Check
	}{
		{"it would lead", switchover, client.PeerPgha{}, nil, good("the agent of b answers: replica, running")},
		{"it is silent", switchover, client.PeerPgha{}, errors.New("timeout"), worth("the agent of b does not answer: timeout")},
		{"it is busy", switchover, client.PeerPgha{Job: client.PeerJob{Kind: "clone", Detail: "from a"}}, nil, worth("member b is busy: member b: clone from a")},
		{"it refuses a switchover only", switchover, notInSet, nil, impossible("", askLess, "member b cannot lead: not in the set")},
		{"and is asked for a failover", failover, notInSet, nil, good("the agent of b answers: replica, running")},
		{"it refuses a failover", failover, client.PeerPgha{RefusesFailover: "no fencer"}, nil, impossible("", mend, "member b cannot lead: no fencer")},
		{"the leader is no candidate", Move{Leader: "a"}, notInSet, nil, good("the agent of a answers: replica, running")},
		{
			"nobody is asked after a stop",
			Move{Leader: "b"},
			client.PeerPgha{},
			nil,
			impossible("leader name does not match", "the leader is a", "member b is not the leader of cluster demo"),
		},
	} {
		checks := ledByA().Preflight(r.move, func(Member) (client.PeerStatus, error) {
			return client.PeerStatus{Role: "replica", State: election.StateRunning, Pgha: r.says}, r.err
		})
		if got := checks[len(checks)-1]; got != r.want {
			t.Errorf("%s: got %+v, want %+v", r.name, got, r.want)
		}
	}
}
