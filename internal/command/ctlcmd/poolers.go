package ctlcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/pooler"
)

func newPoolersCmd(a *app) *cobra.Command {
	return a.clusterCommand(listPoolers, &cobra.Command{
		Use:   "poolers [CLUSTER]",
		Short: "Show the connection poolers",
		Long: `Show the PgBouncer instances in the leader's pgha.poolers, and check that a switchover could pause
them. The command fails if one of them is unavailable.`,
		Example: `  pghactl poolers
  pghactl poolers -o json`,
	})
}

func addWithoutPoolersFlag(cmd *cobra.Command, value *bool) {
	cmd.Flags().BoolVar(value, "without-poolers", false, "do not pause the connection poolers")
}

func listPoolers(ctx context.Context, s *session, c *cluster.State) error {
	list, err := pooler.List(ctx, s.Client, c)
	if err != nil {
		return err
	}
	t := table{cols: []column{
		{title: "Pooler", wrap: true},
		{title: "State"},
		{title: "Version"},
		{title: "Run by"},
		{title: "Pool mode"},
		{title: "Clients"},
		{title: "Waiting"},
		{title: "Servers"},
	}}
	unavailable := 0
	for _, p := range list {
		cells := []string{p.Address, p.State, "-", "-", "-", "-", "-", "-"}
		if p.State == pooler.StateUnavailable {
			unavailable++
		} else {
			supervisor := "other"
			if p.Supervised {
				supervisor = "pgha"
			}
			copy(cells[2:], []string{
				cmp.Or(p.Version, "-"), supervisor, p.PoolMode,
				strconv.Itoa(p.Clients), strconv.Itoa(p.Waiting), strconv.Itoa(p.Servers),
			})
		}
		t.rows = append(t.rows, cells)
	}
	err = s.print(map[string]any{"cluster": c.Scope, "poolers": list}, func(w io.Writer) {
		if len(list) == 0 {
			s.env.infof("cluster %s has no poolers; to add some, list them in pgha.poolers on every member", c.Scope)
			return
		}
		t.render(w)
		for _, p := range pooler.Problems(list) {
			paragraph(w, "warning: ", p.Summary)
			paragraph(w, "  hint: ", p.Remedy)
		}
		printBlockers(w, list)
	})
	if err == nil && unavailable > 0 {
		return fmt.Errorf("%d of %d poolers cannot be paused", unavailable, len(list))
	}
	return err
}

func printBlockers(w io.Writer, list []pooler.Status) {
	for _, p := range list {
		for _, session := range p.BlockedBy {
			paragraph(w, "note: ", fmt.Sprintf("the last pause of pooler %s timed out on %s", p.Address, session))
		}
	}
}

// explainBlockedPause names the sessions that may have caused a failure. The leader's refusal has only their process
// IDs, because it is public.
func (s *session) explainBlockedPause(ctx context.Context, c *cluster.State) {
	list, _ := pooler.List(ctx, s.Client, c) // the caller reports the failure itself
	printBlockers(s.env.stderr, list)
}
