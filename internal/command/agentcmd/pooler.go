package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/profile"
)

// runPoolerResumer ends the pause of a pooler if the agent that started this process dies.
func runPoolerResumer() error {
	// Standard error may be a pipe whose reader has died with the agent.
	signal.Ignore(syscall.SIGPIPE, syscall.SIGHUP)
	log := logging.NewStderr(config.Log{})
	defer logging.Flush(log)
	return pooler.RunResumer(context.Background(), os.Stdin, log)
}

// maxServersVariable configures both a pooler and the proxy that enforces its limit.
const maxServersVariable = "PGHA_POOLER_MAX_SERVER_CONNECTIONS"

// clientLimit returns the number of clients that a program admits: one per MiB of memory but at least 1,000, as far
// as the limit of open files allows. It raises that limit for child processes, which otherwise get the original one.
func clientLimit(filesPerClient int) int {
	const least, reservedFiles = 1000, 768
	limit := max(int(tuning.Memory()>>20), least)
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil || syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return least
	}
	return max(min(limit, (int(min(files.Cur, 1<<20))-reservedFiles)/filesPerClient), 1)
}

type poolerFlags struct {
	pooler.Config
	user, secretFile string
	hosts            []string
	noTLS            bool
	// cluster names the agents, with the same settings as for the proxy.
	cluster proxyFlags
}

func newPoolerCommand() *cobra.Command {
	var f poolerFlags
	cmd := &cobra.Command{
		Use:   "pooler --server HOST:PORT",
		Short: "Run PgBouncer with a generated configuration",
		Long: `Runs PgBouncer in front of the route to the primary, such as HAProxy. Clients log in with their
PostgreSQL passwords, so no list of users is kept. The agents that have this pooler in pgha.poolers
pause it during a switchover. This command ends each pause, even if the agents die.

A stop waits for the clients to leave. With --members, --scope and TLS, it does not wait while the
agents report that too few members run for a commit.

Each flag can also be set by the environment variable in brackets. The password can be given as
PGHA_POOLERS_PASSWORD, and the cluster secret as PGHA_CLUSTER_SECRET.`,
		Example: `  pgha-agent pooler --server 127.0.0.1:5000 --password-file /etc/pgha/pooler.password \
    --cert-file tls.crt --key-file tls.key --ca-file ca.crt --set default_pool_size=50`,
		Args:          cobra.NoArgs,
		SilenceErrors: true, SilenceUsage: true,
	}
	variables := map[string]string{}
	usage := func(flag, variable, text string) string {
		variables[flag] = variable
		return text + " [" + variable + "]"
	}
	text := func(value *string, flag, variable, byDefault, help string) {
		cmd.Flags().StringVar(value, flag, byDefault, usage(flag, variable, help))
	}
	text(&f.Server, "server", "PGHA_POOLER_SERVER", "", "route to the primary")
	text(&f.Listen, "listen", "PGHA_POOLER_LISTEN", "0.0.0.0:6432", "for clients and agents")
	text(&f.MetricsListen, "metrics-listen", "PGHA_POOLER_METRICS_LISTEN", "127.0.0.1:9127", "for HTTP")
	text(&f.Dir, "dir", "PGHA_POOLER_DIR", "/run/pgha-pooler", "for generated files")
	text(&f.PoolMode, "pool-mode", "PGHA_POOLER_POOL_MODE", "transaction", "pool mode")
	text(&f.Program, "pgbouncer", "PGHA_POOLER_PGBOUNCER", "", "path of the program")
	text(&f.PasswordFile, "password-file", "PGHA_POOLERS_PASSWORD_FILE", "", "password of pgha.poolers")
	text(&f.CertFile, "cert-file", "PGHA_TLS_CERT_FILE", "", "certificate for clients")
	text(&f.KeyFile, "key-file", "PGHA_TLS_KEY_FILE", "", "its key")
	text(&f.CAFile, "ca-file", "PGHA_TLS_CA_FILE", "", "CA that verifies PostgreSQL")
	text(&f.secretFile, "secret-file", "PGHA_CLUSTER_SECRET_FILE", "", "issue these from the cluster secret")
	cmd.Flags().StringSliceVar(&f.hosts, "tls-hosts", nil,
		usage("tls-hosts", "PGHA_TLS_HOSTS", "names in an issued certificate"))
	cmd.Flags().BoolVar(&f.noTLS, "no-tls", false, usage("no-tls", "PGHA_POOLER_NO_TLS", "do not encrypt connections"))
	cmd.Flags().IntVar(&f.MaxServers, "max-server-connections", tuning.PoolerConnections(profile.MaxConnections, 3),
		usage("max-server-connections", maxServersVariable, "for all pools"))
	cmd.Flags().BoolVar(&f.Replicas, "replicas", false,
		usage("replicas", "PGHA_POOLER_REPLICAS", "--server leads to the standbys"))
	cmd.Flags().StringArrayVar(&f.Settings, "set", nil,
		usage("set", "PGHA_POOLER_SET", "PgBouncer setting as name=value; repeatable"))
	cmd.Flags().DurationVar(&f.ShutdownTimeout, "shutdown-timeout", 10*time.Second,
		usage("shutdown-timeout", "PGHA_POOLER_SHUTDOWN_TIMEOUT", "wait for clients"))
	cmd.Flags().StringSliceVar(&f.cluster.members, "members", nil,
		usage("members", "PGHA_PROXY_MEMBERS", "addresses of the members' PostgreSQL"))
	cmd.Flags().IntVar(&f.cluster.agentPort, "agent-port", 8008,
		usage("agent-port", "PGHA_PROXY_AGENT_PORT", "port of their REST API"))
	text(&f.cluster.scope, "scope", "PGHA_PROXY_SCOPE", "", "name of the cluster")
	addUserFlag(cmd, &f.user)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := setFromEnvironment(cmd, variables); err != nil {
			return err
		}
		if err := dropPrivileges(f.user); err != nil {
			return err
		}
		if _, _, err := proc.ScrubEnvironment(); err != nil { // the driver would apply PGSERVICE or PGSSLCERT
			return err
		}
		return runPooler(cmd.Context(), f)
	}
	return cmd
}

// setFromEnvironment sets the flags that the command line lacks. Each line of a variable is one use of its flag.
func setFromEnvironment(cmd *cobra.Command, variables map[string]string) error {
	if err := completeEnvironment(); err != nil {
		return err
	}
	for flag, variable := range variables {
		if cmd.Flags().Changed(flag) {
			continue
		}
		for line := range strings.Lines(os.Getenv(variable)) {
			if line = strings.TrimSpace(line); line == "" {
				continue
			}
			if err := cmd.Flags().Set(flag, line); err != nil {
				return fmt.Errorf("%s: %w", variable, err)
			}
		}
	}
	return nil
}

func runPooler(ctx context.Context, f poolerFlags) (err error) {
	login := config.Poolers{
		Password:     config.NewSecret(os.Getenv("PGHA_POOLERS_PASSWORD")),
		PasswordFile: f.PasswordFile,
	}
	if f.Password, err = login.ReadPassword(); err != nil {
		return withAccessHint(err)
	} else if f.Password == "" {
		return errhint.With(errors.New("no password is set"),
			"set --password-file to the password in the agents' pgha.poolers")
	}
	if f.Dir, err = filepath.Abs(f.Dir); err != nil {
		return err
	}
	if err := f.prepareTLS(); err != nil {
		return err
	}
	if err := f.prepareCommitCheck(); err != nil {
		return err
	}
	if f.Program == "" {
		f.Program = versioncheck.FindDaemon("pgbouncer")
	}
	log := logging.NewStderr(config.Log{})
	defer logging.Flush(log)
	path, _ := exec.LookPath(f.Program) // Run reports a missing program
	f.Version = new(proc.VersionCache).Output(ctx, path, "--version")
	f.MaxClients = clientLimit(1)
	supervisor, err := pooler.NewSupervisor(f.Config, log)
	if err != nil {
		return err
	}
	if err := rejectOld(versions.Check(versions.Found{Program: versions.PgBouncer, Version: f.Version}),
		logVersion(log)); err != nil {
		return err
	}
	setMaxProcs(false)
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return supervisor.Run(ctx)
}

// prepareCommitCheck sets TooFewToCommit if the agents are known, and can be verified.
func (f *poolerFlags) prepareCommitCheck() error {
	f.cluster.caFile = f.CAFile
	if len(f.cluster.members) == 0 || f.CAFile == "" {
		return nil
	}
	poller, err := f.cluster.poller()
	if err != nil {
		return err
	}
	f.TooFewToCommit = func(ctx context.Context) (bool, error) {
		document, err := poller.queryAny(ctx, poller.known)
		return err == nil && document.TooFewToCommit, err
	}
	return nil
}

// prepareTLS checks that exactly one source of certificates is given, and issues them if that is the cluster secret.
func (f *poolerFlags) prepareTLS() error {
	const hint = "set --cert-file, --key-file and --ca-file (see pgha-agent tls issue), or --secret-file, or --no-tls"
	secret := config.TLS{Secret: config.NewSecret(os.Getenv("PGHA_CLUSTER_SECRET")), SecretFile: f.secretFile}
	anyFile, allFiles := f.CertFile+f.KeyFile+f.CAFile != "", f.CertFile != "" && f.KeyFile != "" && f.CAFile != ""
	switch {
	case f.noTLS && anyFile, anyFile && f.secretFile != "", f.noTLS && f.secretFile != "":
		return errhint.With(errors.New("the TLS settings contradict each other"), hint)
	case f.noTLS, allFiles:
		return nil
	case anyFile, !secret.Enabled():
		return errhint.With(errors.New("the TLS settings are incomplete"), hint)
	}
	f.CertFile, f.KeyFile = filepath.Join(f.Dir, issuedCert), filepath.Join(f.Dir, issuedKey)
	f.CAFile = filepath.Join(f.Dir, issuedCA)
	return issueServerCertificate(secret, append(f.hosts, "localhost"), f.Dir)
}
