package postgres

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// perHost lists files that each host has a separate version of. The documentation has a table row for each.
var perHost = []string{
	"postgresql.base.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf", "conf.d/10-host.conf", "patroni.dynamic.json",
	"server.crt", "server.key", "root.crt", "root.crl", "certs/ca.pem", ".pgpass", ".psqlrc", "archive.sh", "pgbackrest.conf",
	"log/postgresql-Mon.log", "audit/today.log",
}

// mark appends the node's name to each file, to identify its origin.
func (n *node) mark() {
	n.t.Helper()
	for _, name := range perHost {
		path := n.Data.Path(name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			n.t.Fatal(err)
		}
		f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			n.t.Fatal(err)
		}
		if _, err := f.WriteString("# of " + n.opt.Name + "\n"); err != nil {
			n.t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			n.t.Fatal(err)
		}
		pgtest.Chown(n.t, path)
		pgtest.Chown(n.t, filepath.Dir(path))
	}
}

// relocate moves a subdirectory out of the data directory and replaces it with a symbolic link.
func (n *node) relocate(name string) (place string) {
	n.t.Helper()
	place = filepath.Join(pgtest.Dir(n.t), filepath.Base(name))
	if err := os.Rename(n.Data.Path(name), place); err != nil {
		n.t.Fatal(err)
	}
	if err := os.Symlink(place, n.Data.Path(name)); err != nil {
		n.t.Fatal(err)
	}
	return place
}

func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func TestLocalFiles_SurviveCloneAndRewind(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	spaceA, spaceB := pgtest.Dir(t), pgtest.Dir(t)
	a.sql("CREATE TABLESPACE s LOCATION '" + spaceA + "'")
	a.sql("CREATE TABLE t TABLESPACE s AS SELECT 1 AS i")
	b := newNode(t, "b")
	b.must(b.Cloner.BaseBackup(t.Context(), a.source(),
		BackupOptions{Options: []Option{{Name: "tablespace-mapping", Value: spaceA + "=" + spaceB}}}, nil))
	a.mark()
	b.mark()
	b.must(os.MkdirAll(a.Data.Path("extension_data"), 0o700))
	b.must(os.WriteFile(a.Data.Path("extension_data", "1.tbl"), []byte("data"), 0o600))
	pgtest.Chown(t, a.Data.Path("extension_data"))
	pgtest.Chown(t, a.Data.Path("extension_data", "1.tbl"))
	wal, audit := b.relocate("pg_wal"), b.relocate("audit")
	b.must(os.Chmod(b.opt.DataDir, 0o750))
	b.must(unix.Setxattr(b.opt.DataDir, "user.label", []byte("b"), 0))

	clone := func(t *testing.T) { b.must(b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil)) }
	for _, way := range []struct {
		name string
		do   func(*testing.T)
	}{
		{"clone after preserving the old data", func(t *testing.T) {
			if _, err := b.Data.Preserve("replaced"); err != nil {
				t.Fatal(err)
			}
			clone(t)
		}},
		{"clone after deleting the old data", func(t *testing.T) {
			b.must(b.Data.Clear())
			clone(t)
		}},
		{"clone after two failed attempts", func(t *testing.T) {
			if _, err := b.Data.Preserve("replaced"); err != nil {
				t.Fatal(err)
			}
			if err := b.Cloner.BaseBackup(t.Context(), Source{Name: "x", Host: "127.0.0.1", Port: "1"}, BackupOptions{},
				nil); err == nil {
				t.Fatal("the base backup from an unreachable source succeeded")
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if err := b.Cloner.BaseBackup(ctx, a.source(), BackupOptions{Options: []Option{{Name: "max-rate", Value: "32k"}}},
				func(int64, int64) { cancel() }); err == nil {
				t.Fatal("the canceled base backup succeeded")
			}
			b.must(b.Data.Clear())
			clone(t)
		}},
		{"a rewind", func(t *testing.T) {
			b.configure(ConfigSpec{Standby: true})
			b.launch()
			b.promote()
			b.sql("CREATE TABLE lost()")
			b.pm.Stop()
			b.mark() // some files were rewritten for the start
			if done, err := b.Rewinder.Rewind(t.Context(), a.source(), RewindOptions{}, nil); err != nil || !done {
				t.Fatalf("%t, %v", done, err)
			}
		}},
	} {
		t.Run(way.name, func(t *testing.T) {
			way.do(t)
			for _, name := range perHost {
				text, err := os.ReadFile(b.Data.Path(name))
				if err != nil || !strings.Contains(string(text), "# of b\n") || strings.Contains(string(text), "# of a\n") {
					t.Errorf("%s is no longer b's version: %v\n%s", name, err, text)
				}
			}
			for link, place := range map[string]string{
				"pg_wal": wal, "audit": audit,
				"pg_tblspc/" + a.sql("SELECT oid FROM pg_tablespace WHERE spcname = 's'"): spaceB,
			} {
				if got, err := os.Readlink(b.Data.Path(link)); err != nil || got != place {
					t.Errorf("%s points to %q, want %s: %v", link, got, place, err)
				}
			}
			if segments, err := filepath.Glob(filepath.Join(wal, "0*")); err != nil || len(segments) == 0 {
				t.Errorf("no WAL in %s: %v", wal, err)
			}
			if text, err := os.ReadFile(b.Data.Path("extension_data", "1.tbl")); string(text) != "data" {
				t.Errorf("data of an extension did not come from the source: %v", err)
			}
			b.wantModes(t)
			if left, err := filepath.Glob(filepath.Join(b.opt.StateDir, "local_files*")); err != nil || len(left) != 0 {
				t.Errorf("left behind: %v %v", left, err)
			}
		})
	}
	b.follow(a)
	b.waitStreaming(a)
}

// A backup user with group access to the primary's data needs the same access on a new standby.
func TestBaseBackup_KeepsGroupAccess(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.pm.Stop()
	pgtest.Run(t, "chmod", "-R", "g+rX", a.opt.DataDir) // like initdb --allow-group-access
	a.launch()
	b := newStandby(t, "b", a)
	for _, path := range []string{".", "base"} {
		if st, err := os.Stat(b.Data.Path(path)); err != nil || st.Mode().Perm() != 0o750 {
			t.Errorf("%s: %v, %v", path, st.Mode(), err)
		}
	}
}

// wantModes checks that the group can read the cluster's files but not the private key.
func (n *node) wantModes(t *testing.T) {
	t.Helper()
	label := make([]byte, 10)
	if got, err := unix.Getxattr(n.opt.DataDir, "user.label", label); err != nil || string(label[:got]) != "b" {
		t.Errorf("the extended attributes of the data directory were lost: %v", err)
	}
	for path, want := range map[string]fs.FileMode{
		".": 0o750, "base": 0o750, "global/pg_control": 0o640, "server.key": 0o600,
	} {
		if st, err := os.Stat(n.Data.Path(path)); err != nil || st.Mode().Perm() != want {
			t.Errorf("%s: mode %v, want %v: %v", path, st.Mode(), want, err)
		}
	}
}
