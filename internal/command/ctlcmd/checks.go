package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/internal/feature/notify"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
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

type checkSourceOptions struct {
	doctor.SourceCheck
	ignore  []string
	timeout time.Duration
}

func newCheckSourceCmd(a *app) *cobra.Command {
	var opt checkSourceOptions
	cmd := &cobra.Command{
		Use:   "check-source HOST",
		Short: "Check whether a running cluster can move to this image without a dump",
		Long: `Compare the primary of another cluster, such as one that an operator runs with Patroni, with the
local PostgreSQL installation. The command reports what would keep a standby cluster from starting,
and what would be missing after its promotion. Run it in the image of the new members.

It logs in as a superuser with PGUSER (default: postgres), PGPASSWORD and PGPORT, and as the
replication role with PGHA_REPLICATION_PASSWORD. It changes nothing on the source, and starts a
temporary server in TMPDIR. The exit status is 1 if a finding is critical. The checks are:

  ` + strings.Join(wrapText(strings.Join(doctor.SourceChecks(), ", "), 90), "\n  "),
		Example: `  pghactl check-source shop-db.old.svc
  pghactl check-source blog-db.old.svc --replication-user standby --ignore collation -o json`,
		Args: argsBetween(1, 1, "one host"),
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, name := range opt.ignore {
				if !slices.Contains(doctor.SourceChecks(), name) {
					return errhint.With(usagef("invalid --ignore %q", name), "use one of %s",
						strings.Join(doctor.SourceChecks(), ", "))
				}
			}
			return a.runCheckSource(cmd.Context(), args[0], opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.ReplicationUser, "replication-user", "replicator", "replication role of the new members")
	f.BoolVar(&opt.ArchiveOnly, "archive-only", false, "the new cluster reads only the source's backup repository")
	f.StringSliceVar(&opt.ignore, "ignore", nil, "report the critical findings of these checks as warnings")
	f.DurationVar(&opt.timeout, "timeout", 10*time.Minute, "maximum duration of all checks")
	completeWith(cmd, "ignore", doctor.SourceChecks()...)
	return cmd
}

func (a *app) runCheckSource(ctx context.Context, host string, opt checkSourceOptions) error {
	ctx, cancel := context.WithTimeout(ctx, opt.timeout)
	defer cancel()
	opt.ReplicationPassword = a.env.getenv("PGHA_REPLICATION_PASSWORD")
	if opt.ReplicationPassword == "" {
		return errhint.With(usagef("PGHA_REPLICATION_PASSWORD is not set"), "set it to the password of role %s",
			opt.ReplicationUser)
	}
	superuser, err := postgres.ParseKeywords(map[string]string{
		"host": host, "user": cmp.Or(a.env.getenv("PGUSER"), "postgres"), "dbname": "postgres", "connect_timeout": "10",
		"client_encoding": "UTF8",
	})
	if err != nil {
		return usagef("invalid connection settings: %w", err)
	}
	opt.Superuser = superuser
	initdb, err := exec.LookPath("initdb")
	if err != nil {
		return errhint.With(err, "run the command in pgha's image, or add PostgreSQL's programs to PATH")
	}
	opt.BinDir, opt.Runner = filepath.Dir(initdb), proc.Runner{Log: zap.NewNop()}
	if opt.TempDir, err = os.MkdirTemp("", "pgha-check-"); err != nil {
		return errhint.With(err, "set TMPDIR to a writable directory")
	}
	defer os.RemoveAll(opt.TempDir) //nolint:errcheck // it holds an empty cluster
	report, err := opt.Run(ctx)
	if err != nil {
		return errhint.With(err, "the command needs a superuser's password in PGPASSWORD, and cannot run as root")
	}
	return a.printSourceReport(report, opt.ignore)
}

// printSourceReport prints the findings, and returns an error if a critical one is not ignored.
func (a *app) printSourceReport(report doctor.SourceReport, ignore []string) error {
	critical := 0
	for i, f := range report.Findings {
		if f.Severity == problem.Critical && slices.Contains(ignore, string(f.Code)) {
			report.Findings[i].Severity = problem.Warning
		} else if f.Severity == problem.Critical {
			critical++
		}
	}
	err := a.print(report, func(w io.Writer) {
		fmt.Fprintf(w, "Checked %s: %s\n", report.Source, english.Plural(len(report.Findings), "finding", ""))
		for _, f := range report.Findings {
			printProblem(w, cluster.Problem{Problem: f})
		}
	})
	if err == nil && critical > 0 {
		return fmt.Errorf("%s has %s", report.Source, english.Plural(critical, "critical finding", ""))
	}
	return err
}

type drillOptions struct{ drill.Options }

func newDrillCmd(a *app) *cobra.Command {
	var opt drillOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "drill [CLUSTER]",
		Short: "Inject a fault and measure what an application would notice",
		Long: `Run doctor, write about 100 rows per second to a new table, inject a fault, and report the outage,
the errors and the lost rows. The fault is real and interrupts all applications: a switchover, a
crash (SIGKILL for the primary's postmaster), or a hang (SIGSTOP for all of its processes). The
table is dropped afterward.

A hang lasts until the failover after pgha.stall_timeout. The server is resumed if the drill is
interrupted or no failover follows.

Without --through, the writer connects to the members directly. As in psql, PGUSER, PGPASSWORD,
PGDATABASE and the password file complete the connection string.

The exit status is 1 if the cluster is unhealthy, if rows are lost, or if --limit is exceeded.`,
		Example: `  PGUSER=app pghactl drill
  pghactl drill --kind crash --through 'host=db port=5000 user=app' --limit 2s --force
  PGUSER=app pghactl drill --kind hang --limit 20s`,
		PreRunE: func(*cobra.Command, []string) error { return opt.Validate() },
	})
	f := cmd.Flags()
	f.StringVar((*string)(&opt.Kind), "kind", string(drill.Switchover), "switchover, crash or hang")
	f.StringVar(&opt.Through, "through", "", "connection string that the applications use")
	f.DurationVar(&opt.Limit, "limit", 0, "fail if the outage is longer than this")
	f.DurationVar(&opt.Timeout, "timeout", 2*time.Minute, "how long to wait for writes to resume")
	completeWith(cmd, "kind", string(drill.Switchover), string(drill.Crash), string(drill.Hang))
	return a.withForce(cmd)
}

func (opt *drillOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	opt.Requester = s.env.requester()
	opt.Progress, opt.Members = s.env.infof, s.settings.members
	opt.Confirm = func(summary string) error { return s.confirmAction(c, summary, continuePrompt) }
	result, err := drill.Run(ctx, s.Client, c, opt.Options)
	if err != nil {
		return err
	}
	return errors.Join(s.print(result, result.Print), result.Err())
}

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
