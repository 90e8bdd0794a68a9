package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
)

// SlotLoss returns the summary of the leader's problem slot_missing_after_failover, or "" if it reports none.
func (c *Client) SlotLoss(ctx context.Context, state *cluster.State) (string, error) {
	leader, found := state.LeadingMember()
	if !found {
		return "", WithWhyHint(fmt.Errorf("cluster %s has no leader", state.Scope), state.Scope)
	}
	doc, err := c.why(ctx, leader, 1)
	if err != nil {
		return "", fmt.Errorf("could not query the leader %s: %w", leader.Name, err)
	}
	missing := func(p problem.Problem) bool { return p.Code == problem.SlotMissingAfterFailover }
	if i := slices.IndexFunc(doc.Now.Problems, missing); i >= 0 {
		return doc.Now.Problems[i].Summary, nil
	}
	return "", nil
}

// AcknowledgeSlotLoss makes the leader in state forget the replication slots that it lacks, and waits until it no
// longer reports them. summary is the result of SlotLoss. A later leader is not affected, because it may lack others.
func (c *Client) AcknowledgeSlotLoss(ctx context.Context, state *cluster.State, summary string) error {
	if err := history.AcknowledgeSlotLoss(ctx, c.opts.Store, state.LeaderEpoch.Epoch); err != nil {
		return err
	}
	c.Record(ctx, "acknowledge the loss of replication slots", summary)
	err := c.waitForState(ctx, applyTimeout, func(now *cluster.State) (string, bool, error) {
		remaining, err := c.SlotLoss(ctx, now)
		return remaining, err == nil && remaining == "", err
	})
	if err != nil {
		return errhint.With(fmt.Errorf("the leader still reports the missing slots: %w", err),
			"if the leader has changed, repeat the command; if it runs an older version of pgha, upgrade it")
	}
	return nil
}
