package ctlcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/damage"
)

func newAcknowledgeDamageCmd(a *app) *cobra.Command {
	return a.withForce(a.namedCommand("a member name", acknowledgeDamage, &cobra.Command{
		Use:   "acknowledge-damage [CLUSTER] MEMBER",
		Short: "Treat a damaged member as sound again",
		Long: `Discard a member's evidence of damaged pages, after you have repaired or dropped the affected
relations. Nothing is repaired: the member serves reads and clones again, and the next checksum
failure is reported again. A member that "pghactl reinit" has rebuilt needs no acknowledgment.`,
		Example:           "  pghactl acknowledge-damage node1",
		ValidArgsFunction: a.memberArgs,
	}))
}

func acknowledgeDamage(ctx context.Context, s *session, c *cluster.State) error {
	name := s.names[0]
	members, err := admin.SelectMembers(c, s.names, "")
	if err != nil {
		return err
	}
	if err := s.confirmAction(c, "treat the data of member "+name+" as sound", continuePrompt); err != nil {
		return err
	}
	done, err := admin.Post[damage.Acknowledgment](ctx, s.Client, members[0], time.Second, damage.AcknowledgePath,
		feature.NoBody{})
	switch {
	case err != nil:
		return fmt.Errorf("could not acknowledge the damage on member %s: %w", name, err)
	case done.Evidence == "":
		return s.result(done, "Member %s has no evidence of damage", name)
	}
	return s.result(done, "Success: acknowledged on member %s: %s", name, done.Evidence)
}
