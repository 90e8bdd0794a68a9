package ctlcmd

import (
	"context"
	"encoding/json"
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
	cmd := a.clusterCommand(listOperations, &cobra.Command{
		Use:   "operations [CLUSTER]",
		Short: "List, show or cancel long-running operations",
		Long: fmt.Sprintf(`List, show or cancel long-running operations. Without a subcommand, list them.

The consensus store keeps the unfinished operations and at least the last %d finished ones, so these
commands also work while the agents are down.`, feature.Retained),
		Example: `  pghactl operations list
  pghactl operations show 7
  pghactl operations cancel 7`,
	})
	cmd.AddCommand(
		a.clusterCommand(listOperations, &cobra.Command{
			Use: "list [CLUSTER]", Short: "List operations, oldest first",
			Long:    "List the unfinished and the most recently finished operations of a cluster, oldest first.",
			Example: "  pghactl operations list -o json",
		}),
		a.operationCommand("show", "Show the progress and result of an operation",
			"Show the parameters, progress, and result or error of one operation.", showOperation),
		a.operationCommand("cancel", "Request that an operation stop",
			`Request that an operation stop. The command does not wait: the member that runs the
operation notices the request within about a second. An operation that has not started, or
whose member has left the cluster, is canceled immediately.`,
			cancelOperation),
	)
	return cmd
}

func listOperations(ctx context.Context, s *session, c *cluster.State) error {
	records, err := feature.NewRecords(s.store).List(ctx)
	if err != nil {
		return err
	}
	if s.structured() || len(records) == 0 {
		return s.result(struct {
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
	t.render(s.env.stdout)
	return nil
}

// operationAction reads or changes the record of an operation, and returns it with the text to print.
type operationAction func(context.Context, feature.Records, uint64) (feature.Record, string, error)

// operationCommand returns a subcommand whose last argument is an operation ID.
func (a *app) operationCommand(use, short, long string, run operationAction) *cobra.Command {
	var id uint64
	return a.namedCommand("an operation ID", func(ctx context.Context, s *session, c *cluster.State) error {
		switch r, text, err := run(ctx, feature.NewRecords(s.AuditedStore()), id); {
		case errors.Is(err, feature.ErrNotFound):
			return errhint.With(err, "to list the IDs, run: pghactl operations list %s", c.Scope)
		case err != nil:
			return err
		default:
			return s.result(r, "%s", text)
		}
	}, &cobra.Command{
		Use: use + " [CLUSTER] ID", Short: short, Long: long, Example: "  pghactl operations " + use + " 7",
		PreRunE: func(_ *cobra.Command, args []string) (err error) {
			if id, err = feature.ParseID(args[len(args)-1]); err != nil {
				return errhint.With(usagef("operation ID %q is not a number", args[len(args)-1]),
					"to list the IDs, run: pghactl operations list")
			}
			return nil
		},
	})
}

func showOperation(ctx context.Context, records feature.Records, id uint64) (feature.Record, string, error) {
	r, err := records.Get(ctx, id)
	return r, fields(16, [][2]string{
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
	}), err
}

func cancelOperation(ctx context.Context, records feature.Records, id uint64) (feature.Record, string, error) {
	r, err := records.Cancel(ctx, id)
	if r.Status.Finished() {
		return r, fmt.Sprintf("Success: operation %d (%s) is canceled", r.ID, r.Kind), err
	}
	return r, fmt.Sprintf("Success: requested that member %s cancel operation %d (%s)", r.Member, r.ID, r.Kind), err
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
	amount = strings.TrimSpace(amount)
	if amount == "" || p.Message == "" {
		return p.Message + amount
	}
	return p.Message + ": " + amount
}

// printStarted ends a command that does not wait for the operation r. err is the result of its start.
func (a *app) printStarted(noun string, r feature.Record, err error) error {
	if err != nil {
		return err
	}
	return a.result(r, "Success: started the %s on member %s as operation %d", noun, r.Member, r.ID)
}

// follow shows the progress of an operation until it has finished, decodes its result, and returns its last record. It
// returns an error unless the operation succeeded.
func (s *session) follow(ctx context.Context, started feature.Record, result any) (feature.Record, error) {
	line := newProgressLine(s.env)
	defer line.end()
	r, err := s.WaitOperation(ctx, started.ID, func(r feature.Record) {
		switch p := r.Progress; {
		case p.Unit == "bytes":
			line.update(p.Message, p.Done, p.Total, 0)
		case p != feature.Progress{}:
			line.update(operationProgress(p), 0, 0, 0)
		}
	})
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(r.Result, result); err != nil {
		return r, fmt.Errorf("could not decode the result of operation %d: %w", r.ID, err)
	}
	return r, nil
}

// runOperation starts an operation on m and follows it.
func (s *session) runOperation(ctx context.Context, m cluster.Member, kind string, params, result any) error {
	started, err := s.StartOperation(ctx, m, kind, params)
	if err == nil {
		_, err = s.follow(ctx, started, result)
	}
	return err
}
