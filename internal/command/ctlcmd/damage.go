package ctlcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/damage"
	"github.com/pgha/pgha/internal/restapi"
)

type checkPagesOptions struct{ damage.Params }

func newCheckPagesCmd(a *app) *cobra.Command {
	var opt checkPagesOptions
	cmd := a.membersCommand(opt.run, &cobra.Command{
		Use:   "check-pages [CLUSTER] [MEMBER…]",
		Short: "Verify the checksums of all data pages",
		Long: `Have PostgreSQL read all pages of each member and verify their checksums, one member at a time. The
default is all members. They keep serving clients. The check needs data checksums.

A member with a damaged page reports the problem data_damaged, and a damaged primary then hands
over to a sound standby. The exit status is 1 if a member is damaged or could not be checked.`,
		Example: `  pghactl check-pages
  pghactl check-pages node2 --max-rate 20M`,
	})
	cmd.Flags().StringVar(&opt.MaxRate, "max-rate", damage.DefaultRate, "bytes to read per second, from 32k to 1024M")
	return cmd
}

func (opt *checkPagesOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if _, err := pgoptions.ParseRate(opt.MaxRate); err != nil {
		return usagef("--max-rate %q: %w", opt.MaxRate, err)
	}
	var results []admin.MemberResult
	for _, m := range s.members {
		r := admin.MemberResult{Member: m.Name, Action: damage.Kind, Outcome: restapi.OutcomeDone, OK: true}
		var checked damage.Result
		err := s.runOperation(ctx, m, damage.Kind, opt.Params, &checked)
		if ctx.Err() != nil {
			return err
		}
		r.Message = fmt.Sprintf("no checksum failure in %s on member %s", humanize.IBytes(uint64(checked.Bytes)), m.Name)
		if err != nil {
			r.Outcome, r.OK = restapi.OutcomeFailed, false
			r.Message = err.Error()
			r.Err = errhint.With(err, "for the problems and their remedies, run: pghactl list %s", c.Scope)
		}
		s.printResult(r)
		results = append(results, r)
	}
	return s.finishResults(damage.Kind, results)
}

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
