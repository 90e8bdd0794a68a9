package agent

import (
	"context"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// precheck validates a switchover or failover request against the store and the candidates' responses before anything
// is changed. It returns the refusal, or nil if the request may proceed.
func (a *Agent) precheck(ctx context.Context, c *cluster.State, req restapi.SwitchoverRequest) *restapi.Reply {
	move := cluster.Move{
		Leader:    req.Leader,
		Candidate: req.Candidate,
		At:        req.ScheduledAt,
		Failover:  !req.IsSwitchover(),
	}
	switch reason, now := c.Refusal(move, func(m cluster.Member) bool {
		return a.isEligible(ctx, m.Member, move.Failover)
	}); {
	case now:
		return new(restapi.Invalid(reason))
	case reason != "":
		return new(restapi.PreconditionFailed(reason))
	case !move.At.IsZero():
		return nil // the cluster may change before the scheduled time
	}
	// Only the leader can run this check. The handover repeats it, regardless of which member received the request.
	if m, ok := c.Find(req.Candidate); ok && req.IsSwitchover() && c.Leader.Name == a.name() {
		if err := a.server.CouldFollow(ctx, a.view(), m.Member); err != nil {
			return new(restapi.PreconditionFailed(move.NotPossible(err.Error())))
		}
	}
	return nil
}

// isEligible reports whether m, which may be this member, is able to become the leader.
func (a *Agent) isEligible(ctx context.Context, m election.Member, manual bool) bool {
	if m.Name != a.name() {
		return a.peers.Candidate(ctx, m, manual) == nil
	}
	status := election.LocalCandidateStatus(*a.view(), a.facts.Alive())
	status.Primary = false // a request may name a local primary that lacks the leader key; the rules handle that case
	return election.CheckCandidate(m.Name, status, manual) == nil
}
