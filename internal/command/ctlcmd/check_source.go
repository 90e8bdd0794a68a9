package ctlcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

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
