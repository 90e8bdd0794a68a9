package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestPreserve_IncludesTablespacesAndWAL(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t)
	space := filepath.Join(filepath.Dir(pg.DataDir), "space")
	wal := filepath.Join(filepath.Dir(pg.DataDir), "wal")
	pgtest.Run(t, "mkdir", space)
	pg.SQL(t, "CREATE TABLESPACE s LOCATION '"+space+"'")
	pg.SQL(t, "CREATE TABLE t TABLESPACE s AS SELECT 42 AS answer")
	pg.Stop()
	pgtest.Run(t, "mv", filepath.Join(pg.DataDir, "pg_wal"), wal)
	pgtest.Run(t, "ln", "-s", "../wal", filepath.Join(pg.DataDir, "pg_wal")) // a relative link breaks when it is moved
	pg.Restart(t)

	s := fixtureAt(t, pg.DataDir)
	if _, err := s.Preserve("while it runs"); !errors.Is(err, ErrWrongState) {
		t.Fatalf("Preserve on a running server: got %v, want ErrWrongState", err)
	}
	pg.Stop()
	if err := s.CanPreserve(); err != nil {
		t.Fatal(err)
	}
	path, err := s.Preserve("needs clone!")
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{space, wal} {
		if e, err := os.ReadDir(dir); err != nil || len(e) != 0 {
			t.Errorf("%s was not left empty: %v, %v", dir, e, err)
		}
	}
	if m, err := s.Unfinished(); m != nil || err != nil {
		t.Errorf("marker %+v, %v; want none", m, err)
	}
	// The preserved directory is still a complete cluster.
	pgtest.Run(t, "sed", "-i", "1d", filepath.Join(path, "postgresql.auto.conf"))
	p := pgtest.Launch(t, filepath.Join(pgtest.BinDir(t), "postgres"), []string{
		"-D", path, "-c", "listen_addresses=127.0.0.1", "-c", "unix_socket_directories=",
		"-c", "port=" + pg.DSN()[len("host=127.0.0.1 port="):strings.Index(pg.DSN(), " user")],
	}, os.Environ())
	pg.WaitReady(t)
	if got := pg.SQL(t, "SELECT answer FROM t"); got != "42" {
		t.Errorf("got %q", got)
	}
	p.Stop()
	preserved, err := s.ListPreserved()
	if err != nil || len(preserved) != 1 || preserved[0].Path != path || preserved[0].Reason != "needs-clone-" ||
		preserved[0].Moved.IsZero() {
		t.Fatalf("%+v, %v", preserved, err)
	}
	if err := s.RemovePreserved(path); err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(filepath.Dir(pg.DataDir), "*.preserved-*"))
	if err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestPreserve_FailsIfRenameIsImpossible(t *testing.T) {
	t.Run("a shared tablespace directory", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MakeFiles(t, s.path, clusterFiles...)
		space := filepath.Join(filepath.Dir(s.path), "space")
		pgtest.MakeFiles(t, space, "PG_15_1/x", "PG_14_1/x")
		if err := os.Symlink(space, s.Path("pg_tblspc", "1")); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Preserve("x"); err == nil || !strings.Contains(err.Error(), "PG_14_1") {
			t.Errorf("%v", err)
		}
		if st, err := s.State(); st != Cluster || err != nil {
			t.Errorf("%s, %v", st, err)
		}
	})
	t.Run("a mount point", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MountTmpfs(t, s.path, "4m")
		pgtest.MakeFiles(t, s.path, clusterFiles...)
		if err := s.CanPreserve(); err == nil || !strings.Contains(err.Error(), "different file systems") {
			t.Errorf("%v", err)
		}
		if path, err := s.Preserve("x"); err == nil {
			t.Errorf("moved to %s", path)
		}
		if st, err := s.State(); st != Cluster || err != nil {
			t.Errorf("not undone: %s, %v", st, err)
		}
	})
	t.Run("a mount point with the state directory below the same mount", func(t *testing.T) {
		top := pgtest.Dir(t)
		pgtest.MountTmpfs(t, filepath.Join(top, "m"), "4m")
		s := fixtureAt(t, filepath.Join(top, "m", "data"))
		pgtest.MakeFiles(t, s.path, clusterFiles...)
		if path, err := s.Preserve("x"); err != nil || !strings.HasPrefix(path, filepath.Join(top, "m")) {
			t.Errorf("%s, %v", path, err)
		}
	})
}

func TestClear_EmptiesMountPoint(t *testing.T) {
	s := newFixture(t)
	pgtest.MountTmpfs(t, s.path, "4m")
	pgtest.MakeFiles(t, s.path, clusterFiles...)
	if err := s.Clear(); err != nil {
		t.Fatal(err)
	}
	if st, err := s.State(); st != Empty || err != nil {
		t.Errorf("%s, %v", st, err)
	}
}

// Wherever a removal is interrupted, the remains are never classified as a cluster, and the removal can be repeated.
func TestClear_ResumesAfterInterruption(t *testing.T) {
	for _, gone := range []string{"", "global/pg_control", "PG_VERSION", "base", "pg_tblspc"} {
		t.Run("after "+gone, func(t *testing.T) {
			s := newFixture(t)
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			space := filepath.Join(filepath.Dir(s.path), "space")
			pgtest.MakeFiles(t, space, "./")
			if err := os.Symlink(space, s.Path("pg_tblspc", "1")); err != nil {
				t.Fatal(err)
			}
			if err := s.Begin(Marker{Operation: "remove"}); err != nil {
				t.Fatal(err)
			}
			if gone != "" {
				if err := os.RemoveAll(s.Path(gone)); err != nil {
					t.Fatal(err)
				}
			}
			s.wantState(t, Partial)
			if err := s.Clear(); err != nil {
				t.Fatal(err)
			}
			s.wantState(t, Empty)
		})
	}
}

func TestClear_HandlesMountPoints(t *testing.T) {
	t.Run("empty lost+found", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MountTmpfs(t, s.path, "4m")
		pgtest.MakeFiles(t, s.path, append([]string{"lost+found/"}, clusterFiles...)...)
		if err := s.Clear(); err != nil {
			t.Fatal(err)
		}
		if err := s.PrepareEmpty(); err != nil {
			t.Errorf("directory is not ready for a clone: %v", err)
		}
	})
	t.Run("non-empty lost+found", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MakeFiles(t, s.path, append([]string{"lost+found/#12"}, clusterFiles...)...)
		if err := s.Clear(); err == nil || !strings.Contains(err.Error(), "lost+found") {
			t.Errorf("%v", err)
		}
		s.wantState(t, Cluster)
	})
	t.Run("tablespace on a mount point", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MakeFiles(t, s.path, clusterFiles...)
		major, err := s.MajorVersion()
		space := filepath.Join(filepath.Dir(s.path), "space")
		pgtest.MakeFiles(t, space, "lost+found/", fmt.Sprintf("PG_%d_1/5/6", major))
		if err := errors.Join(err, os.MkdirAll(s.Path("pg_tblspc"), 0o700),
			os.Symlink(space, s.Path("pg_tblspc", "16400")), s.Clear()); err != nil {
			t.Fatal(err)
		}
		if e, err := os.ReadDir(space); err != nil || len(e) != 0 {
			t.Errorf("left: %v, %v", e, err)
		}
	})
	t.Run("pg_wal on a separate volume", func(t *testing.T) {
		s := newFixture(t)
		pgtest.MakeFiles(t, s.path, clusterFiles...)
		wal := filepath.Join(filepath.Dir(s.path), "wal")
		pgtest.MountTmpfs(t, wal, "4m")
		pgtest.MakeFiles(t, wal, "000000010000000000000001")
		if err := os.RemoveAll(s.Path("pg_wal")); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(wal, s.Path("pg_wal")); err != nil {
			t.Fatal(err)
		}
		pgtest.MakeFiles(t, wal, "archive/000000010000000000000001")
		if err := s.Clear(); err == nil || !strings.Contains(err.Error(),
			`contains "archive", which is not part of the WAL`) {
			t.Errorf("with an archive in the WAL directory: %v", err)
		}
		s.wantState(t, Cluster)
		if err := os.RemoveAll(filepath.Join(wal, "archive")); err != nil {
			t.Fatal(err)
		}
		if err := s.CanPreserve(); err == nil || !strings.Contains(err.Error(), "mount point") {
			t.Errorf("%v", err)
		}
		if err := s.Clear(); err != nil {
			t.Fatal(err)
		}
		if e, err := os.ReadDir(wal); err != nil || len(e) != 0 {
			t.Errorf("left: %v, %v", e, err)
		}
	})
}
