package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// findPrograms fills in where PostgreSQL's programs are if the configuration does not say so, and notes the options that their
// version does not take. The fencer and every job get that directory.
func findPrograms(ctx context.Context, c *config.Config) error {
	p := &c.PostgreSQL
	if p.BinDir != "" {
		server := p.BinName.Postgres
		if !filepath.IsAbs(server) {
			server = filepath.Join(p.BinDir, server)
		}
		major, err := proc.MajorVersion(ctx, server)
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
	for _, name := range []*string{&p.BinName.PgCtl, &p.BinName.InitDB, &p.BinName.PgControldata, &p.BinName.PgBasebackup, &p.BinName.PgIsReady, &p.BinName.PgRewind} {
		if _, err := os.Stat(filepath.Join(dir, *name)); err == nil {
			continue
		}
		if path, err := exec.LookPath(*name); err == nil { // one of the operator's own beside the others
			*name = path
		}
	}
	c.ForVersion(major)
	return tooOld(major)
}

// errTooOld: no server of such a version is started. Whoever stops its old manager should hear that before.
var errTooOld = errors.New("too old for pgha")

func tooOld(major int) error {
	if major >= postgres.OldestMajor {
		return nil
	}
	return fmt.Errorf("PostgreSQL %d is %w, which needs %d: upgrade the cluster under its present manager first", major, errTooOld, postgres.OldestMajor)
}

// needPrograms is findPrograms for a start, which waits for programs that are not there yet: unless their directory is given, or a
// server runs, whose agent is needed at once.
func needPrograms(c *config.Config) error {
	given := c.PostgreSQL.BinDir != ""
	if err := findPrograms(context.Background(), c); err != nil && (errors.Is(err, errTooOld) || !given && !serverRuns(c.PostgreSQL.DataDir)) {
		return err
	}
	return nil
}

// serverRuns says that a server of the data directory seems to run. Its agent is needed, whatever is not found.
func serverRuns(dataDir string) bool {
	b, err := os.ReadFile(filepath.Join(dataDir, "postmaster.pid"))
	if err != nil {
		return false
	}
	line, _, _ := strings.Cut(string(b), "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	return err == nil && pid > 1 && syscall.Kill(pid, 0) == nil
}
