package ctlcmd

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/feature/damage"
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
		r := admin.MemberResult{Member: m.Name, Action: damage.Kind, Outcome: api.OutcomeDone, OK: true}
		var checked damage.Result
		err := s.runOperation(ctx, m, damage.Kind, opt.Params, &checked)
		if ctx.Err() != nil {
			return err
		}
		r.Message = fmt.Sprintf("no checksum failure in %s on member %s", humanize.IBytes(uint64(checked.Bytes)), m.Name)
		if err != nil {
			r.Outcome, r.OK = api.OutcomeFailed, false
			r.Message = err.Error()
			r.Err = errhint.With(err, "for the problems and their remedies, run: pghactl list %s", c.Scope)
		}
		s.printResult(r)
		results = append(results, r)
	}
	return s.finishResults(damage.Kind, results)
}
