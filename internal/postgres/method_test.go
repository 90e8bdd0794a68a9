package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A copied data directory may contain links to the tablespaces of a live server.
func TestCloneWithMethod_CleanupDoesNotFollowLinks(t *testing.T) {
	t.Parallel()
	a, b := newPrimary(t, "a"), newNode(t, "b")
	system, err := a.Data.Control()
	if err != nil {
		t.Fatal(err)
	}
	dir := pgtest.Dir(t)
	theirs := filepath.Join(dir, "space")
	pgtest.Run(t, "mkdir", "-p", filepath.Join(theirs, "PG_15_202209061", "5"))
	command := filepath.Join(dir, "method")
	text := fmt.Sprintf("#!/bin/sh\nmkdir -p \"%s/pg_tblspc\" && echo 15 >\"%[1]s/PG_VERSION\" && ln -s %s "+
		"\"%[1]s/pg_tblspc/16384\"\n", b.opt.DataDir, theirs)
	if err := pgtest.WriteProgram(command, []byte(text)); err != nil {
		t.Fatal(err)
	}
	m := Method{Name: "backup", Command: command}
	check := func(what string, err error) {
		t.Helper()
		if _, lost := os.Stat(filepath.Join(theirs, "PG_15_202209061", "5")); err != nil || lost != nil {
			t.Errorf("%s: %v; the other server's tablespace: %v", what, err, lost)
		}
		if st, err := b.Data.State(); st != datadir.Empty && st != datadir.Missing || err != nil {
			t.Errorf("%s: the data directory is %s, %v", what, st, err)
		}
	}
	if err := b.Cloner.CloneWithMethod(t.Context(), a.source(), system.SystemID, m); err == nil {
		t.Error("an incomplete cluster was accepted")
	}
	check("after the failure", nil)
	for what, clear := range map[string]func() error{
		"removed": b.Data.Clear, "preserved": func() error { _, err := b.Data.Preserve("replaced"); return err },
	} {
		pgtest.Run(t, command) // simulate an agent crash at this point
		if err := b.Data.Begin(datadir.Marker{Operation: "clone", Custom: true}); err != nil {
			t.Fatal(err)
		}
		check(what, clear())
	}
}

func TestCloneWithMethod_MovesWALToItsVolume(t *testing.T) {
	t.Parallel()
	a, b := newPrimary(t, "a"), newNode(t, "b")
	dir := filepath.Join(pgtest.Dir(t), "wal")
	m := Method{Name: "backup", Builtin: true, Fill: func(context.Context) error {
		pgtest.Run(t, filepath.Join(pgtest.BinDir(t), "pg_basebackup"), "-c", "fast", "-N", "-d", a.dsn(), "-D", b.opt.DataDir)
		return nil
	}}
	for _, options := range [][]Option{{{Name: "waldir", Value: dir}}, nil} { // the second clone keeps the location
		m.WALDir = b.Cloner.WALDir(options)
		b.must(b.Cloner.CloneWithMethod(t.Context(), a.source(), 0, m))
		if target, err := os.Readlink(b.Data.Path("pg_wal")); target != dir {
			t.Fatalf("pg_wal leads to %q (%v), want %s", target, err, dir)
		}
		b.follow(a)
		b.pm.Stop()
		_, err := b.Data.Preserve("replaced")
		b.must(err)
	}
}

// PostgreSQL allows only one recovery target, and the last value of each parameter wins.
func TestRecoveryArgs_EndInPromotion(t *testing.T) {
	t.Parallel()
	got := recoveryArgs(map[string]string{
		"recovery_target_time": "2026-01-02", "restore_command": "cp %f", "recovery_target_action": "pause", "standby_mode": "on",
		"primary_conninfo": "host=old", "work_mem": "1GB", "recovery_target_name": "",
	})
	want := []string{
		"--recovery_target=", "--recovery_target_name=", "--recovery_target_time=",
		"--recovery_target_xid=", "--recovery_target_lsn=", "--hot_standby=off",
		"--recovery_target_time=2026-01-02", "--restore_command=cp %f", "--recovery_target_action=promote",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

// Scripts written for Patroni create the data directory, while pgBackRest expects it to exist.
func TestRunOnMissingDir_SupportsBothConventions(t *testing.T) {
	t.Parallel()
	s := newNode(t, "a")
	dir := s.opt.DataDir
	for _, tc := range []struct {
		name  string
		do    func() error
		calls int
		fails bool
	}{
		{"creates the directory", func() error { return os.Mkdir(dir, 0o755) }, 1, false},
		{"needs the directory", func() error { _, err := os.Stat(dir); return err }, 2, false},
		{"creates the directory and fails", func() error { return errors.Join(os.Mkdir(dir, 0o755), io.EOF) }, 1, true},
		{"fails", func() error { return io.EOF }, 2, true},
		{"does nothing", func() error { return nil }, 1, false},
	} {
		if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
			t.Fatal(err)
		}
		calls := 0
		err := s.Cloner.runOnMissingDir(t.Context(), func() error { calls++; return tc.do() })
		st, missing := os.Stat(dir)
		if (err != nil) != tc.fails || calls != tc.calls || missing != nil || st.Mode().Perm() != 0o700 {
			t.Errorf("a script that %s: %v after %d calls; the directory: %v, %v", tc.name, err, calls, st, missing)
		}
	}
}

// pgBackRest refuses to restore while postmaster.pid exists, even if it is stale.
func TestCloneWithMethod_RemovesStalePIDFile(t *testing.T) {
	t.Parallel()
	s := newNode(t, "a")
	s.initDB()
	pid, command := s.Data.Path("postmaster.pid"), filepath.Join(pgtest.Dir(t), "method")
	pgtest.Run(t, "sh", "-c", fmt.Sprintf("echo 99999999 >%q", pid))
	if err := pgtest.WriteProgram(command, fmt.Appendf(nil, "#!/bin/sh\ntest ! -e %q\n", pid)); err != nil {
		t.Fatal(err)
	}
	if err := s.Cloner.CloneWithMethod(t.Context(), Source{}, 0, Method{Name: "delta", Command: command, InPlace: true}); err != nil {
		t.Error(err)
	}
}
