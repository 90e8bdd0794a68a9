package cluster

import (
	"fmt"
	"slices"
	"sync"

	"github.com/pgha/pgha/internal/restapi/client"
)

// Preflight looks for what would make a move slow, lossy or impossible. If the store holds nothing against the move,
// it asks the leader and the candidate at the same time.
func (c *State) Preflight(move Move, ask func(Member) (client.PeerStatus, error)) []Check {
	checks := c.Judge(move)
	if slices.ContainsFunc(checks, func(check Check) bool { return check.Level == Stop }) {
		return checks
	}
	var asked []Member
	if lead, ok := c.LeadingMember(); ok {
		asked = append(asked, lead)
	}
	if m, ok := c.Find(move.Candidate); ok {
		asked = append(asked, m)
	}
	answers := make([]Check, len(asked))
	var all sync.WaitGroup
	for i, m := range asked {
		all.Go(func() {
			status, err := ask(m)
			answers[i] = c.judgeAnswer(move, m, status, err)
		})
	}
	all.Wait()
	return append(checks, answers...)
}

// judgeAnswer stops a move only if the candidate itself refuses. The agent that takes the request asks the candidate again.
func (c *State) judgeAnswer(move Move, m Member, status client.PeerStatus, err error) Check {
	answer := status.AsCandidate()
	switch why := answer.Refusal(move.Failover); {
	case err != nil:
		return worth("the agent of %s does not answer: %s", m.Name, err)
	case why != "" && !c.IsLeader(m):
		hint := "mend that, or choose another candidate"
		if answer.Refusal(true) == "" {
			hint = "choose another candidate; pghactl failover --candidate " + m.Name + " asks for less, and may lose transactions"
		}
		return impossible("", hint, "member %s cannot lead: %s", m.Name, why)
	case status.Pgha.Job.Kind != "":
		return worth("member %s is busy: %s", m.Name, JobLabel(m, status.Pgha.Job))
	}
	return good("the agent of %s answers: %s, %s", m.Name, status.Role, status.State)
}

// JobLabel names a member and its long work.
func JobLabel(m Member, j client.PeerJob) string {
	label := fmt.Sprintf("member %s: %s", m.Name, j.Kind)
	if j.Detail != "" {
		label += " " + j.Detail
	}
	return label
}
