package ctlcmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/notify"
)

func newNotifyCmd(a *app) *cobra.Command {
	var test bool
	cmd := a.membersCommand(testNotifications, &cobra.Command{
		Use:   "notify --test [CLUSTER] [MEMBER…]",
		Short: "Send a test notification",
		Long: `Have each member send a test message to the targets in its pgha.notify, whatever their minimum
severity. All members are tested by default, because any of them can become the one that sends
the cluster's notifications.`,
		Example: `  pghactl notify --test
  pghactl notify --test node2`,
		PreRunE: func(*cobra.Command, []string) error {
			if !test {
				return errhint.With(usagef("notify needs --test"), "to send a test message, run: pghactl notify --test")
			}
			return nil
		},
	})
	cmd.Flags().BoolVar(&test, "test", false, "send a test message")
	return cmd
}

func testNotifications(ctx context.Context, s *session, c *cluster.State) error {
	if len(s.members) == 0 {
		return errhint.With(fmt.Errorf("cluster %s has no running member", c.Scope), "start an agent")
	}
	results, failed := notify.RequestTest(ctx, s.Client, s.members), 0
	t := table{cols: []column{{title: "Member", wrap: true}, {title: "Target"}, {title: "Result", wrap: true}}}
	for _, r := range results {
		outcome := "sent"
		if r.Error != "" {
			outcome = "failed: " + r.Error
			failed++
		}
		t.rows = append(t.rows, []string{r.Member, cmp.Or(r.Target, "-"), outcome})
	}
	if err := s.print(map[string]any{"cluster": c.Scope, "results": results}, t.render); err != nil {
		return err
	}
	if failed > 0 {
		return errhint.With(fmt.Errorf("could not send %d of %d test messages", failed, len(results)),
			"correct pgha.notify on those members, and run: pghactl reload %s", c.Scope)
	}
	return nil
}
