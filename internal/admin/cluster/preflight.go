package cluster

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// Preflight checks whether a move would be slow, lose data or fail. If Validate finds no reason to refuse the move, it
// also queries the leader and the candidate concurrently.
func (c *State) Preflight(move Move, query func(Member) (restapi.Status, error)) []Check {
	checks := c.Validate(move)
	if slices.ContainsFunc(checks, func(check Check) bool { return check.Severity == problem.Critical }) {
		return checks
	}
	var targets []Member
	if lead, ok := c.LeadingMember(); ok {
		targets = append(targets, lead)
	}
	if m, ok := c.Find(move.Candidate); ok {
		targets = append(targets, m)
	}
	results := parallel.Map(targets, func(m Member) Check {
		status, err := query(m)
		return c.checkResponse(move, m, status, err)
	})
	return append(checks, results...)
}

// checkResponse refuses a move only if the candidate itself refuses it. An unreachable agent is only a warning, because
// the agent that receives the request queries the candidate again.
func (c *State) checkResponse(move Move, m Member, status restapi.Status, err error) Check {
	candidate := status.AsCandidate()
	switch why := candidate.Refusal(move.Failover); {
	case err != nil:
		return warning("the agent of %s does not respond: %s", m.Name, err)
	case why != "" && !c.IsLeader(m):
		hint := "fix the cause, or choose another candidate"
		if candidate.Refusal(true) == "" {
			hint = "choose another candidate; pghactl failover --candidate " + m.Name + " has fewer " +
				"preconditions, but may lose transactions"
		}
		return refused("", hint, "member %s cannot become the leader: %s", m.Name, why)
	case status.Pgha.Job.Kind != "":
		return warning("member %s is busy: %s", m.Name, JobLabel(m, status.Pgha.Job))
	}
	return passed("the agent of %s responds: %s, %s", m.Name, status.Role, status.State)
}

// CheckArchive returns a warning if the problems that the leader reports include a failing WAL archive.
func CheckArchive(leader string, reported []problem.Problem) []Check {
	for _, p := range reported {
		if p.Code == problem.ArchivingFailed {
			return []Check{warning("WAL archiving is failing on %s; the new primary takes over the waiting WAL, which "+
				"no backup has until archiving works again", leader)}
		}
	}
	return nil
}

// JobLabel returns a label for a member's running job, such as "member b: clone from a".
func JobLabel(m Member, j restapi.Job) string {
	label := fmt.Sprintf("member %s: %s", m.Name, j.Kind)
	if j.Detail != "" {
		label += " " + j.Detail
	}
	return label
}
