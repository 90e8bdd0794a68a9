package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
)

func newOperationsCmd(a *app) *cobra.Command {
	list := a.onCluster(a.listOperations)
	cmd := &cobra.Command{
		Use:   "operations [CLUSTER]",
		Short: "List, show or cancel long-running operations",
		Long: fmt.Sprintf(`List, show or cancel long-running operations. Without a subcommand, list them.

The consensus store keeps the unfinished operations and at least the last %d finished ones, so these
commands also work while the agents are down.`, feature.Retained),
		Example: `  pghactl operations list
  pghactl operations show 7
  pghactl operations cancel 7`,
		Args: optionalCluster(),
		RunE: list,
	}
	withID := func(use, short, long string, run func(context.Context, feature.Records, uint64) error) *cobra.Command {
		return &cobra.Command{
			Use: use + " [CLUSTER] ID", Short: short, Long: long,
			Example: "  pghactl operations " + use + " 7", ValidArgsFunction: cobra.NoFileCompletions,
			Args: argsBetween(1, 2, "an optional cluster name and an operation ID"),
			RunE: func(cmd *cobra.Command, args []string) error { return a.withOperation(cmd.Context(), args, run) },
		}
	}
	cmd.AddCommand(
		&cobra.Command{
			Use: "list [CLUSTER]", Short: "List operations, oldest first",
			Long:    "List the unfinished and the most recently finished operations of a cluster, oldest first.",
			Example: "  pghactl operations list -o json",
			Args:    optionalCluster(), ValidArgsFunction: cobra.NoFileCompletions, RunE: list,
		},
		withID("show", "Show the progress and result of an operation",
			"Show the parameters, progress, and result or error of one operation.", a.showOperation),
		withID("cancel", "Request that an operation stop",
			`Request that an operation stop. The command does not wait: the member that runs the
operation notices the request within about a second. An operation that has not started, or
whose member has left the cluster, is canceled immediately.`,
			a.cancelOperation),
	)
	return cmd
}

func (a *app) listOperations(ctx context.Context, s *session, c *cluster.State) error {
	records, err := feature.NewRecords(s.store).List(ctx)
	if err != nil {
		return err
	}
	if a.out.structured() || len(records) == 0 {
		return a.result(struct {
			Cluster    string           `json:"cluster"`
			Operations []feature.Record `json:"operations"`
		}{c.Scope, records}, "Cluster %s has no operations", c.Scope)
	}
	t := table{cols: []column{
		{title: "ID", right: true},
		{title: "Kind"},
		{title: "Member", wrap: true},
		{title: "Status"},
		{title: "Created (UTC)"},
		{title: "Progress", wrap: true},
	}}
	for _, r := range records {
		t.rows = append(t.rows, []string{
			strconv.FormatUint(r.ID, 10), r.Kind, r.Member, operationStatus(r), operationTime(r.CreatedAt),
			operationProgress(r.Progress),
		})
	}
	t.render(a.env.stdout)
	return nil
}

// withOperation calls run for the arguments "[CLUSTER] ID".
func (a *app) withOperation(
	ctx context.Context, args []string, run func(context.Context, feature.Records, uint64) error,
) error {
	last := len(args) - 1
	id, err := feature.ParseID(args[last])
	if err != nil {
		return errhint.With(usagef("operation ID %q is not a number", args[last]),
			"to list the IDs, run: pghactl operations list")
	}
	s, c, err := a.openCluster(ctx, firstArg(args[:last]))
	if err != nil {
		return err
	}
	defer s.close()
	if err = run(ctx, feature.NewRecords(s.AuditedStore()), id); errors.Is(err, feature.ErrNotFound) {
		return errhint.With(err, "to list the IDs, run: pghactl operations list %s", c.Scope)
	}
	return err
}

func (a *app) showOperation(ctx context.Context, records feature.Records, id uint64) error {
	r, err := records.Get(ctx, id)
	if err != nil {
		return err
	}
	var lines []string
	for _, field := range [][2]string{
		{"ID", strconv.FormatUint(r.ID, 10)},
		{"Kind", r.Kind},
		{"Member", r.Member},
		{"Status", operationStatus(r)},
		{"Created (UTC)", operationTime(r.CreatedAt)},
		{"Finished (UTC)", operationTime(r.FinishedAt)},
		{"Attempts", strconv.Itoa(r.Attempts)},
		{"Parameters", string(r.Params)},
		{"Progress", operationProgress(r.Progress)},
		{"Result", string(r.Result)},
		{"Error", r.Error},
	} {
		if field[1] != "" {
			lines = append(lines, fmt.Sprintf("%-16s%s", field[0]+":", field[1]))
		}
	}
	return a.result(r, "%s", strings.Join(lines, "\n"))
}

func (a *app) cancelOperation(ctx context.Context, records feature.Records, id uint64) error {
	r, err := records.Cancel(ctx, id)
	if err != nil {
		return err
	}
	if r.Status.Finished() {
		return a.result(r, "Success: operation %d (%s) is canceled", r.ID, r.Kind)
	}
	return a.result(r, "Success: requested that member %s cancel operation %d (%s)", r.Member, r.ID, r.Kind)
}

func operationStatus(r feature.Record) string {
	switch {
	case r.MemberLost:
		return string(r.Status) + " (member lost)"
	case r.CancelRequested && !r.Status.Finished():
		return string(r.Status) + " (canceling)"
	}
	return string(r.Status)
}

func operationTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.DateTime)
}

func operationProgress(p feature.Progress) string {
	var amount string
	switch {
	case p.Total > 0:
		amount = fmt.Sprintf("%d of %d %s", p.Done, p.Total, p.Unit)
	case p.Done > 0:
		amount = fmt.Sprintf("%d %s", p.Done, p.Unit)
	}
	if amount = strings.TrimSpace(amount); amount == "" || p.Message == "" {
		return p.Message + amount
	}
	return p.Message + ": " + amount
}
