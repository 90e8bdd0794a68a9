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

func newCheckPagesCmd(a *app) *cobra.Command {
	var p damage.Params
	cmd := &cobra.Command{
		Use:   "check-pages [CLUSTER] [MEMBER…]",
		Short: "Verify the checksums of all data pages",
		Long: `Have PostgreSQL read all pages of each member and verify their checksums, one member at a time. The
default is all members. They keep serving clients. The check needs data checksums.

A member with a damaged page reports the problem data_damaged, and a damaged primary then hands
over to a sound standby. The exit status is 1 if a member is damaged or could not be checked.`,
		Example: `  pghactl check-pages
  pghactl check-pages node2 --max-rate 20M`,
		RunE:              func(cmd *cobra.Command, args []string) error { return a.checkPages(cmd.Context(), args, p) },
		ValidArgsFunction: a.memberArgs,
	}
	cmd.Flags().StringVar(&p.MaxRate, "max-rate", damage.DefaultRate, "bytes to read per second, from 32k to 1024M")
	return cmd
}

func (a *app) checkPages(ctx context.Context, args []string, p damage.Params) error {
	if _, err := pgoptions.ParseRate(p.MaxRate); err != nil {
		return usagef("--max-rate %q: %w", p.MaxRate, err)
	}
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	members, err := admin.SelectMembers(c, names, "")
	if err != nil {
		return err
	}
	var results []admin.MemberResult
	for _, m := range members {
		r := admin.MemberResult{Member: m.Name, Action: damage.Kind, Outcome: restapi.OutcomeDone, OK: true}
		size, err := a.checkMemberPages(ctx, s, m, p)
		if ctx.Err() != nil {
			return err
		}
		r.Message = fmt.Sprintf("no checksum failure in %s on member %s", humanize.IBytes(uint64(size)), m.Name)
		if err != nil {
			r.Outcome, r.OK = restapi.OutcomeFailed, false
			r.Message = err.Error()
			r.Err = errhint.With(err, "for the problems and their remedies, run: pghactl list %s", c.Scope)
		}
		a.printResult(r)
		results = append(results, r)
	}
	return a.finishResults(damage.Kind, results)
}

// checkMemberPages returns the number of bytes that the member has checked.
func (a *app) checkMemberPages(ctx context.Context, s *session, m cluster.Member, p damage.Params) (int64, error) {
	r, err := s.StartOperation(ctx, m, damage.Kind, p)
	if err != nil {
		return 0, err
	}
	result, err := operationResult[damage.Result](ctx, a, s, r)
	return result.Bytes, err
}

func newAcknowledgeDamageCmd(a *app) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "acknowledge-damage [CLUSTER] MEMBER",
		Short: "Treat a damaged member as sound again",
		Long: `Discard a member's evidence of damaged pages, after you have repaired or dropped the affected
relations. Nothing is repaired: the member serves reads and clones again, and the next checksum
failure is reported again. A member that "pghactl reinit" has rebuilt needs no acknowledgment.`,
		Example: "  pghactl acknowledge-damage node1",
		Args:    argsBetween(1, 2, "an optional cluster name and a member name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			last := len(args) - 1
			return a.acknowledgeDamage(cmd.Context(), firstArg(args[:last]), args[last], force)
		},
		ValidArgsFunction: a.memberArgs,
	}
	addForceFlag(cmd, &force)
	return cmd
}

func (a *app) acknowledgeDamage(ctx context.Context, scope, name string, force bool) error {
	s, c, err := a.openCluster(ctx, scope)
	if err != nil {
		return err
	}
	defer s.close()
	members, err := admin.SelectMembers(c, []string{name}, "")
	if err != nil {
		return err
	}
	if err := a.confirmAction(c, force, "treat the data of member "+name+" as sound", continuePrompt); err != nil {
		return err
	}
	done, err := admin.Post[damage.Acknowledgment](ctx, s.Client, members[0], time.Second, damage.AcknowledgePath,
		feature.NoBody{})
	switch {
	case err != nil:
		return fmt.Errorf("could not acknowledge the damage on member %s: %w", name, err)
	case done.Evidence == "":
		return a.result(done, "Member %s has no evidence of damage", name)
	}
	return a.result(done, "Success: acknowledged on member %s: %s", name, done.Evidence)
}
