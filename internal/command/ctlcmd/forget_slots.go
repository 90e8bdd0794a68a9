package ctlcmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
)

func newForgetSlotsCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(forgetSlots, &cobra.Command{
		Use:   "forget-slots [CLUSTER]",
		Short: "Dismiss the report of slots that a failover has lost",
		Long: `End the problem slot_missing_after_failover for all slots that it names. Their consumers must be
resynchronized, or no longer be needed. The leader creates those of them that are listed under
"slots" again, at its current position. The loss remains in "pghactl history".`,
		Example: "  pghactl forget-slots",
	}))
}

// slotLossResult is the documented output of forget-slots.
type slotLossResult struct {
	Cluster string `json:"cluster"`
	Changed bool   `json:"changed"`
}

func forgetSlots(ctx context.Context, s *session, c *cluster.State) error {
	summary, err := s.SlotLoss(ctx, c)
	if err != nil {
		return err
	}
	result := slotLossResult{Cluster: c.Scope, Changed: summary != ""}
	if !result.Changed {
		return s.result(result, "The leader %s reports no missing slots", c.Leader.Name)
	}
	if err := s.confirmAction(c, "give up these slots and any copies on standbys: "+summary, continuePrompt); err != nil {
		return err
	}
	if err := s.AcknowledgeSlotLoss(ctx, c, summary); err != nil {
		return err
	}
	return s.result(result, "Success: the leader %s no longer reports the missing slots", c.Leader.Name)
}
