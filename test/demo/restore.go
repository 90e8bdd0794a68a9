package main

import (
	"context"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// withRepository returns a new directory for backups, and configures the cluster to use it.
func withRepository(o *cluster.Options) (dir string, err error) {
	if dir, err = os.MkdirTemp("", "pgha-demo-backups-"); err != nil {
		return "", err
	}
	o.DCS = map[string]any{"pgha": map[string]any{"backup": dir}}
	if os.Geteuid() != 0 {
		return dir, nil
	}
	owner, err := user.Lookup("postgres")
	if err != nil {
		return dir, err
	}
	uid, err := strconv.Atoi(owner.Uid)
	if err != nil {
		return dir, err
	}
	return dir, os.Chown(dir, uid, -1)
}

// runRestore drops a table and brings it back, while a client keeps writing.
func (s *demo) runRestore(ctx context.Context) error {
	primary, err := s.start(ctx)
	if err != nil {
		return err
	}
	beforeDrop, err := s.dropTable(ctx, primary)
	if err != nil {
		return err
	}
	if s.writer, err = s.c.StartWriter(ctx, cluster.WriterOptions{Hz: s.o.rate}); err != nil {
		return err
	}
	defer s.writer.Stop()

	s.step(3, "Restore one standby to the moment before")
	restored, begin := s.c.Others(primary)[0], cluster.Mono()
	if err := s.pghactl("restore", "--to-time", beforeDrop, "--member", restored.Name, "--force"); err != nil {
		return err
	}
	s.table()

	s.step(4, "Copy the table back, and return the standby to service")
	s.action("pg_dump -h %s -t orders | psql -h %s", restored.Name, primary.Name)
	bin := s.c.Options.PostgresBin
	if out, err := s.c.Run("bash", "-o", "pipefail", "-c", fmt.Sprintf("%s/pg_dump -t orders '%s' | %[1]s/psql -q -v ON_ERROR_STOP=1 '%[3]s'",
		bin, restored.DSN(), primary.DSN())); err != nil {
		return fmt.Errorf("could not copy the table: %w: %s", err, out)
	}
	if rows, err := primary.SQL(ctx, "SELECT count(*)::text FROM orders"); err != nil || rows != demoOrders {
		return fmt.Errorf("guarantee violated: the table has %q rows instead of %s (error: %w)", rows, demoOrders, err)
	}
	s.good("the table orders is back on %s, with all %s rows", primary.Name, demoOrders)
	if err := s.pghactl("restore", "abandon", "--force"); err != nil {
		return err
	}
	s.good("the longest pause between two writes was %d ms", s.writer.Ledger.Outage(begin).Length().Milliseconds())
	return s.verify(ctx)
}

const demoOrders = "100000"

// dropTable creates and drops a table after the first backup, and returns a time in between.
func (s *demo) dropTable(ctx context.Context, primary *cluster.Member) (before string, err error) {
	s.step(2, "Drop a table by mistake")
	// A dry run succeeds as soon as the first backup has made the present a valid target.
	err = s.c.WaitFor(ctx, 3*time.Minute, "the first backup", func(context.Context) (bool, string) {
		out, err := s.c.Pghactl("restore", "--to-time", time.Now().Format(time.RFC3339), "--dry-run")
		return err == nil, out
	})
	if err != nil {
		return "", err
	}
	s.good("pgha has taken the first backup with pgBackRest")
	if _, err := primary.SQL(ctx, "CREATE TABLE orders AS SELECT generate_series(1, "+demoOrders+") AS id"); err != nil {
		return "", err
	}
	if before, err = primary.SQL(ctx, "SELECT clock_timestamp()::text"); err != nil {
		return "", err
	}
	s.good("at %s the table orders has %s rows", before, demoOrders)
	s.action("DROP TABLE orders")
	_, err = primary.SQL(ctx, "DROP TABLE orders")
	return before, err
}

// pghactl prints a command and its output.
func (s *demo) pghactl(args ...string) error {
	shown := make([]string, len(args))
	for i, arg := range args {
		if shown[i] = arg; strings.Contains(arg, " ") {
			shown[i] = "'" + arg + "'"
		}
	}
	s.action("pghactl %s", strings.Join(shown, " "))
	out, err := s.c.Pghactl(args...)
	s.block(out)
	return err
}
