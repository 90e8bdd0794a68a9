package postgres

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestServerLog_QuotedTextIsNotEvidence(t *testing.T) {
	t.Parallel()
	const prefix = "2026-12-22 10:00:03 UTC [9] "
	for _, forged := range []string{
		`FATAL:  password authentication failed for user "pg_control"`,
		`FATAL:  role "invalid checkpoint record" does not exist`,
		`FATAL:  database "PANIC:  could not locate a valid checkpoint record" does not exist`,
		"FATAL:  role \"x\n\tPANIC:  could not locate a valid checkpoint record\" does not exist",
		`,XX000,"requested timeline 9@db FATAL:  the database system is starting up`,
		`FATAL:  invalid value for parameter "replication": "x (PID 1) exited with FATAL:  directory "/x" does not exist"`,
		`FATAL:  role "startup process (PID 1) exited with exit code 1" does not exist`,
	} {
		if isolatedFailure(forged, "").Class == ClassData {
			t.Errorf("the data counts as unusable after %s", forged)
		}
		if why := lastCrash(prefix+forged, true); why != "" {
			t.Errorf("the cause of a crash is %q", why)
		}
	}
	for _, genuine := range []string{
		"PANIC:  could not locate a valid checkpoint record",
		"FATAL:  requested timeline 3 is not a child of this server's history",
		`FATAL:  "/data" is not a valid data directory`,
		`FATAL:  invalid data in file "backup_label"`,
		`PANIC:  could not read file "global/pg_control": read 0 of 296`,
		"LOG:  redo starts\nFATAL:  invalid page in block 3 of relation base/5/1",
		"FATAL:  WAL ends before end of online backup",
		"postgres: could not find the database system\nExpected to find it in the directory \"/d\",\n" +
			`but could not open file "/d/global/pg_control": No such file or directory`,
	} {
		if isolatedFailure(genuine, "").Class != ClassData || startFailure(genuine, "").Class == ClassData {
			t.Errorf("only an isolated start must count the data as unusable after %s", genuine)
		}
	}
}

// A role can make its row in pg_db_role_setting arbitrarily slow to read. A lock has the same effect at no cost.
func TestObserve_DoesNotReadRoleSettings(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	n.sql("CREATE ROLE app")
	n.sql("SELECT length(set_config('app.x', repeat('x', 2000000), false)); ALTER ROLE app SET app.x FROM CURRENT")
	n.sql("ALTER DATABASE template1 SET work_mem = '5MB'")
	pgtest.Wait(t, "only the small row is read", func() (bool, string) {
		found := n.Status.readUserSettings(t.Context()).roles
		return len(found) == 1 && found[0].Database == "template1", fmt.Sprintf("%.200s", fmt.Sprint(found))
	})
	n.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (absent)'")
	n.pm.Reload()
	pgtest.Wait(t, "the setting is loaded", func() (bool, string) { o := n.observe(); return o.SyncNames != "", o.SyncNames })
	locker, err := n.conns.adminConnect(t.Context(), "postgres")
	n.must(err)
	defer closeConn(locker)
	_, err = locker.Exec(t.Context(), "BEGIN; LOCK pg_db_role_setting")
	n.must(err)
	_, err = n.Status.Observe(t.Context())
	n.must(err)
	_, err = n.Checks.WriteProblems(t.Context(), nil)
	n.must(err)
	_, err = n.Checks.Overridden(t.Context())
	n.must(err)
}

// The names of databases and roles are part of the result, like the setting here.
func TestObserve_ToleratesInvalidUTF8(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	n.sql("CREATE DATABASE bytes ENCODING SQL_ASCII TEMPLATE template0")
	n.Status.obs.close()
	n.opt.Database = "bytes"
	n.must(n.Data.WriteFile(n.Data.Path(autoConf), []byte(`restore_command = 'caf\351'`+"\n"), 0o600))
	n.pm.Reload()
	pgtest.Wait(t, "the value is observed", func() (bool, string) {
		o, err := n.Status.Observe(t.Context())
		return err == nil && o.RestoreCommand == "caf\ufffd", fmt.Sprint(o.RestoreCommand, err)
	})
}

func TestPassFile_AvoidsPathsOfOtherUsers(t *testing.T) {
	t.Parallel()
	const other = 65534
	for name, plant := range map[string]func(path, home string) error{
		"link": func(path, home string) error {
			return errors.Join(os.Symlink(filepath.Join(home, ".profile"), path), os.Lchown(path, other, other))
		},
		"directory link": func(path, home string) error {
			dir := filepath.Dir(path)
			return errors.Join(os.Remove(dir), os.Symlink(home, dir), os.Lchown(dir, other, other))
		},
		"file": func(path, _ string) error {
			return errors.Join(os.WriteFile(path, []byte("planted\n"), 0o600), os.Chown(path, other, other))
		},
		"FIFO": func(path, _ string) error { return syscall.Mkfifo(path, 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			top, home, path := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "pgpass")
			s, err := New(Options{
				Name: "a", DataDir: filepath.Join(top, "data"), StateDir: filepath.Join(top, "state"), PassFile: path,
				Roles: Roles{Replication: Credentials{Username: "r", Password: "secret"}},
			}, zaptest.NewLogger(t))
			if err := errors.Join(err, plant(path, home)); err != nil {
				t.Fatal(err)
			}
			s.Config.passLines = "h:1:*:r:secret\n"
			if err := s.Config.EnsurePassFile(t.Context()); err != nil {
				t.Fatal(err)
			}
			text, err := os.ReadFile(s.Config.defaultPassFile())
			info, _ := s.Config.primaryConnInfo(Source{Host: "h", Port: "1"}, 15, false)
			if written, _ := os.ReadDir(home); err != nil || len(written) > 0 || strings.Contains(string(text), "planted") ||
				!strings.Contains(info, s.Config.defaultPassFile()) {
				t.Errorf("fallback file %q (%v), files at the link's target %v, primary_conninfo %q", text, err, written, info)
			}
		})
	}
}
