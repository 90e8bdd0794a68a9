package agent

import (
	"context"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// precheck refuses before anything is touched: by what the store holds, and by what the members say that are asked. Nil: it does not.
func (a *Agent) precheck(ctx context.Context, c *cluster.State, req restapi.SwitchoverRequest) *restapi.Reply {
	move := cluster.Move{Leader: req.Leader, Candidate: req.Candidate, At: req.ScheduledAt, Failover: !req.IsSwitchover()}
	switch why, now := c.Refusal(move, func(m cluster.Member) bool { return a.wouldLead(ctx, m.Member, move.Failover) }); {
	case now:
		return new(restapi.Invalid(why))
	case why != "":
		return new(restapi.PreconditionFailed(why))
	case !move.At.IsZero():
		return nil // by then all may be different
	}
	// Only the leader can try it; whichever member was asked, the hand-over does so again.
	if m, ok := c.Find(req.Candidate); ok && req.IsSwitchover() && c.Leader.Name == a.name() {
		if err := a.server.CouldFollow(ctx, a.view(), m.Member); err != nil {
			return new(restapi.PreconditionFailed(move.NotPossible(err.Error())))
		}
	}
	return nil
}

// wouldLead asks a member, which may be this one, whether it would lead.
func (a *Agent) wouldLead(ctx context.Context, m election.Member, byHand bool) bool {
	if m.Name != a.name() {
		return a.peers.Candidate(ctx, m, byHand) == nil
	}
	own := election.OwnAnswer(*a.view(), a.facts.Alive())
	own.Primary = false // a request may name the own server while it is a primary without the leader key: the rules decide then
	return election.JudgeCandidate(m.Name, own, byHand) == nil
}
