package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	upgrades "github.com/pgha/pgha/internal/feature/majorupgrade"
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
