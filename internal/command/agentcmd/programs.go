package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	upgrades "github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// findPrograms locates the PostgreSQL programs if the configuration has no bin_dir, and records the options that their
// version does not support. The fencer and all jobs use that directory.
func findPrograms(ctx context.Context, c *config.Config) error {
	p := &c.PostgreSQL
	p.BinDir = upgrades.BinDir(ctx, p.BinDir, c.Pgha.StateDir, p.DataDir)
	if p.BinDir != "" {
		major, err := proc.MajorVersion(ctx, serverBinary(c))
		if err != nil {
			return err
		}
		c.ForVersion(major)
		return tooOld(major)
	}
	dir, major, err := proc.Search{DataDir: p.DataDir, Server: p.BinName.Postgres, Path: os.Getenv("PATH")}.Find(ctx)
	if err != nil {
		return err
	}
	p.BinDir = dir
	for _, name := range []*string{
		&p.BinName.PgCtl, &p.BinName.InitDB, &p.BinName.PgControldata, &p.BinName.PgBasebackup, &p.BinName.PgIsReady,
		&p.BinName.PgRewind,
	} {
		if _, err := os.Stat(filepath.Join(dir, *name)); err == nil {
			continue
		}
		if path, err := exec.LookPath(*name); err == nil { // a custom program elsewhere in PATH
			*name = path
		}
	}
	c.ForVersion(major)
	return tooOld(major)
}

// serverBinary returns the path of the program postgres.
func serverBinary(c *config.Config) string {
	server := c.PostgreSQL.BinName.Postgres
	if filepath.IsAbs(server) {
		return server
	}
	return filepath.Join(c.PostgreSQL.BinDir, server)
}

// checkBinDir returns an error if postgresql.bin_dir is set and does not exist.
func checkBinDir(c *config.Config) error {
	dir := c.PostgreSQL.BinDir
	if _, err := os.Stat(dir); dir != "" && errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("postgresql.bin_dir: %q does not exist: install PostgreSQL, correct the path, or remove the "+
			"setting to have the agent search for the programs", dir)
	}
	return nil
}

// tooOld returns a tooOldError for an unsupported major version. The agent reports a newer version once it runs.
func tooOld(major int) error {
	found := versions.Found{Program: versions.PostgreSQL, Version: fmt.Sprintf("(PostgreSQL) %d", major)}
	return rejectOld(versions.Check(found), func(problem.Problem) {})
}

// requirePrograms calls findPrograms at startup, which is retried while the programs are missing. Missing programs are
// not an error if bin_dir is set, or if a server is running and therefore needs its agent immediately.
func requirePrograms(c *config.Config) error {
	given := c.PostgreSQL.BinDir != ""
	err := findPrograms(context.Background(), c)
	if err != nil && (errors.As(err, new(tooOldError)) || !given && !serverRunning(c.PostgreSQL.DataDir)) {
		return err
	}
	return nil
}

// serverRunning reports whether postmaster.pid in the data directory names a running process.
func serverRunning(dataDir string) bool {
	pm, err := datadir.ReadPIDFile(dataDir)
	return err == nil && !pm.Single && pm.PID > 1 && syscall.Kill(pm.PID, 0) == nil
}

// remoteVersionTimeout is how long --validate-config waits for etcd and the poolers.
const remoteVersionTimeout = 2 * time.Second

// etcdVersionProblems returns a problem for each server with an unsupported version.
func etcdVersionProblems(servers []etcd.EndpointStatus) []problem.Problem {
	var found []versions.Found
	for _, s := range servers {
		found = append(found, versions.Found{Program: versions.Etcd, Version: s.Version, At: s.Endpoint})
	}
	slices.SortFunc(found, func(a, b versions.Found) int { return strings.Compare(a.At, b.At) })
	return versions.Check(found...)
}

// validateVersions returns the version problems for --validate-config. It skips etcd and poolers that do not respond,
// because a file is often validated before they run.
func validateVersions(ctx context.Context, c *config.Config) []problem.Problem {
	remote, cancel := context.WithTimeout(ctx, remoteVersionTimeout)
	defer cancel()
	var poolers []pooler.Status
	var wg sync.WaitGroup
	wg.Go(func() {
		settings := func() config.Poolers { return c.Pgha.Poolers }
		poolers = pooler.NewManager(pooler.Options{Settings: settings, Log: zap.NewNop()}).Status(remote)
	})
	problems, stored := inspectEtcd(remote, c)
	wg.Wait()
	problems = append(problems, slices.DeleteFunc(pooler.Problems(poolers), func(p problem.Problem) bool {
		return p.Code != problem.UnsupportedVersion
	})...)

	if stored == nil {
		stored, _ = c.InitialDynamic() // validated by Load
	}
	dynamic, _, _ := config.ParseDynamic(stored) // pghactl list reports an invalid one
	var cache proc.VersionCache
	server := cache.Output(ctx, serverBinary(c), "--version")
	return append(versions.Check(versioncheck.Local(ctx, &cache, server, config.Effective(c, dynamic))...), problems...)
}

// inspectEtcd returns the version problems of etcd and of the Patroni members, and the dynamic configuration or nil.
// Patroni cannot share another kind of store with pgha.
func inspectEtcd(ctx context.Context, c *config.Config) (problems []problem.Problem, dynamic []byte) {
	identity, err := c.Identity()
	if s := c.Store(); err != nil || s.Kubernetes != nil || s.ZooKeeper != nil {
		return nil, nil
	}
	store, err := openStore(c, identity, zap.NewNop(), nil)
	if err != nil {
		return nil, nil
	}
	defer func() { _ = store.Close() }() // nothing was written

	var snapshot dcs.Snapshot
	var wg sync.WaitGroup
	wg.Go(func() { snapshot, _ = store.Load(ctx) }) // empty after a failure
	if s, ok := store.(*etcd.Store); ok {
		problems = etcdVersionProblems(s.Admin().Status(ctx))
	}
	wg.Wait()
	for _, p := range cluster.PatroniVersionProblems(dcs.Decode(snapshot).Members) {
		p.Summary = "member " + p.Member + ": " + p.Summary
		problems = append(problems, p.Problem)
	}
	kv, _ := snapshot.Get(dcs.KeyConfig)
	return problems, kv.Value
}

// tooOldError reports a program that is too old.
type tooOldError string

func (e tooOldError) Error() string { return string(e) }

// rejectOld returns an error for the programs that are too old, and passes the other problems to warn.
func rejectOld(problems []problem.Problem, warn func(problem.Problem)) (err error) {
	for _, p := range problems {
		if p.Severity == problem.Critical {
			err = errors.Join(err, errhint.With(tooOldError(p.Summary), "%s", p.Remedy))
		} else {
			warn(p)
		}
	}
	return err
}

// logVersion returns a function that logs a version problem, for the commands that have no list of problems.
func logVersion(log *zap.Logger) func(problem.Problem) {
	return func(p problem.Problem) {
		log.Warn("unsupported program version", zap.String("problem", p.Summary), zap.String("remedy", p.Remedy))
	}
}

// checkBackupTool returns an error if the file configures a backup tool that this member lacks, unless the member never
// becomes the leader.
func checkBackupTool(c *config.Config) error {
	raw, _ := c.InitialDynamic() // validated by Load
	d, _, _ := config.ParseDynamic(raw)
	program := d.Backup.Program()
	if program == "" || dcs.DecodeTags(c.Tags).NoFailover {
		return nil
	}
	if err := repo.CheckInstalled(program); err != nil {
		return fmt.Errorf("pgha.backup: %w: install it, because this member could not archive WAL as the leader", err)
	}
	return nil
}

func newBackupWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "backup-worker SOCKET",
		Short: "Run an agent's backups and dumps with separate resource limits",
		Long: `Runs the programs of backups and dumps for the agent whose pgha.backup_worker is SOCKET. They get
the CPU, memory and I/O limits of this process. It must have the agent's user, files and network.

The unit pgha-backup.service and the Helm chart's container "backup" run this command.`,
		Example: "  pgha-agent backup-worker /run/pgha-backup/socket",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
			defer stop()
			time.AfterFunc(trimDelay, trimMemory)
			format := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
			return proc.ServeWorker(ctx, args[0],
				zap.New(zapcore.NewCore(format, zapcore.Lock(os.Stderr), zap.InfoLevel)))
		},
	}
}
