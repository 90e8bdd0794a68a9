package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/doctor"
)

func newDoctorCmd(a *app) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "doctor [CLUSTER]",
		Short: "Find weaknesses before they cause an incident",
		Long: `Have each member check its own host, and compare the results. The checks cover etcd, clocks, disk
space, fencing, authentication, certificates, replication slots, PostgreSQL's settings, extensions
and backups. The report includes the problems that pghactl list shows, and ends with what would
happen if each member failed now.

The command changes nothing. It needs the credentials of the REST API, or an agent's file (-c).
The exit status is 1 if a finding is critical.`,
		Example: `  pghactl doctor
  pghactl doctor --timeout 30s
  pghactl doctor -o json | jq -r '.findings[].code'`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout < time.Second || timeout > doctor.MaxTimeout {
				return errhint.With(usagef("invalid --timeout %s", timeout), "use a duration from 1s to %s",
					doctor.MaxTimeout)
			}
			return a.runDoctor(cmd.Context(), firstArg(args), timeout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", doctor.DefaultTimeout, "maximum time to wait without progress")
	return cmd
}

func (a *app) runDoctor(ctx context.Context, name string, timeout time.Duration) error {
	s, c, err := a.openOrDiscover(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	report := doctor.Run(ctx, s.Client, c, timeout)
	if !a.structured() {
		report.Findings = cluster.MergeProblems(report.Findings) // so that the counts match the entries shown
	}
	if err := a.print(report, func(w io.Writer) { printReport(w, report) }); err != nil {
		return err
	}
	if n := report.Count(problem.Critical); n > 0 {
		return fmt.Errorf("cluster %s has %s", report.Cluster, english.Plural(n, "critical finding", ""))
	}
	return nil
}

// openOrDiscover is like openCluster, but finds the members through the agent of the configuration file if the store
// is unavailable.
func (a *app) openOrDiscover(ctx context.Context, name string) (*session, *cluster.State, error) {
	s, err := a.connect(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	c, err := s.Load(ctx)
	switch agents := s.settings.fallbackAgents(nil); {
	case errors.Is(err, dcs.ErrUnavailable) && len(agents) > 0:
		c = s.Discover(ctx, agents)
	case err != nil:
		s.close()
		return nil, nil, a.withLoadHint(ctx, err, s.settings)
	}
	return s, c, nil
}

func printReport(w io.Writer, r doctor.Report) {
	counts := "no findings"
	if len(r.Findings) > 0 {
		counts = fmt.Sprintf("%d critical, %s, %d info",
			r.Count(problem.Critical), english.Plural(r.Count(problem.Warning), "warning", ""), r.Count(problem.Info))
	}
	paragraph(w, "", fmt.Sprintf("Checked %s of cluster %s: %s",
		english.Plural(len(r.Checked), "member", ""), r.Cluster, counts))
	printProblems(w, r.Findings)
	if len(r.Failures) == 0 {
		return
	}
	fmt.Fprintln(w, "\nIf one member failed now")
	t := table{cols: []column{
		{title: "Member", wrap: true},
		{title: "Leader", wrap: true},
		{title: "Writes"},
		{title: "Data loss"},
		{title: "Reason", wrap: true},
	}}
	for _, f := range r.Failures {
		leader := strings.Join(f.Leaders, " or ")
		writes := "continue"
		loss := "none"
		switch f.Outcome {
		case doctor.Failover:
			writes = fmt.Sprintf("resume in about %.3gs", f.AfterSeconds)
			switch {
			case f.LossUnknown:
				loss = "unknown"
			case f.LosesSubscribedRows:
				loss = "subscribed rows"
			case !f.Lossless:
				loss = humanize.IBytes(f.LostBytes) + " of WAL"
			}
		case doctor.CommitsPause:
			writes = "pause for seconds"
		case doctor.Outage:
			writes, loss = "stop", "-"
			leader = cmp.Or(leader, "none")
		case doctor.Unknown:
			leader = "unknown"
			writes = "unknown"
			loss = "unknown"
		case doctor.Unaffected:
		}
		t.rows = append(t.rows, []string{f.Member, leader, writes, loss, f.Reason})
	}
	t.render(w)
}
