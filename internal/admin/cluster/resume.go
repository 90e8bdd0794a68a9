package cluster

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// ResumeRemedy returns what an operator can do about a paused cluster whose leader does not respond.
func ResumeRemedy(scope, leader string) string {
	return fmt.Sprintf("start the agent of %s or repair its network before you resume; only if its PostgreSQL is "+
		"certainly stopped, run: pghactl resume %s --without-leader", leader, scope)
}

// inPause replaces the advice to resume while that would be refused.
func (d *diagnosis) inPause() {
	leader, problems := d.State.UnfencedLeader(), d.view.Problems
	if !d.view.Pause || leader == "" || d.view.StandbyOf {
		return
	}
	_, registered := d.State.Find(leader)
	lacksStore := slices.ContainsFunc(problems, func(p Problem) bool {
		return p.Member == leader && p.Code == problem.EtcdUnreachable
	})
	if registered && d.report(leader).Reach < Refused && !lacksStore {
		return
	}
	for i, p := range problems {
		m, _ := d.State.Find(p.Member)
		stopped := m.State == election.StateStopped || m.State == election.StateCrashed
		if p.Code == problem.Paused || p.Code == problem.PostgresStopped && stopped {
			problems[i].Remedy = ResumeRemedy(d.State.Scope, leader)
		}
	}
}
