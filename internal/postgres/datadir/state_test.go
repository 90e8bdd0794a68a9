package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestDataDirIsToldByItsFiles(t *testing.T) {
	for _, tc := range []struct {
		name  string
		setup func(t *testing.T, s *fixture)
		want  State
	}{
		{"not there", func(*testing.T, *fixture) {}, Missing},
		{"nothing in it", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "./") }, Empty},
		{"a fresh file system", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "lost+found/", ".snapshot") }, Empty},
		{"a cluster", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, clusterFiles...) }, Cluster},
		{"half a cluster without a mark", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "PG_VERSION", "base/") }, Foreign},
		{"somebody's files", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "holiday.jpg") }, Foreign},
		{"a cluster with the mark of a clone", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			if err := s.Begin(Marker{Operation: "clone", Source: "b"}); err != nil {
				t.Fatal(err)
			}
		}, Partial},
		{"a cluster with a mark that cannot be understood", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			pgtest.MakeFiles(t, s.stateDir, markFile)
		}, Partial},
		{"empty with the mark of a clone", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, "./")
			if err := s.Begin(Marker{Operation: "clone", Source: "b"}); err != nil {
				t.Fatal(err)
			}
		}, Empty},
		{"a file in place of the directory", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, filepath.Dir(s.path), filepath.Base(s.path)) }, Unreadable},
		{"a mark that cannot be read", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			pgtest.MakeFiles(t, s.stateDir, markFile+"/")
		}, Unreadable},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newFixture(t)
			tc.setup(t, s)
			got, err := s.State()
			if got != tc.want || (err != nil) != (tc.want == Unreadable) {
				t.Errorf("%s, %v; want %s", got, err, tc.want)
			}
		})
	}
}

// The power went between the making of postmaster.pid and its first line (or a server is just about to write it).
func TestAPostmasterFileWithoutAProcessIDStandsInTheWayOnlyWhileItIsNew(t *testing.T) {
	s := newFixture(t)
	pgtest.MakeFiles(t, s.path, append(clusterFiles, "postmaster.pid")...)
	pid := s.Path("postmaster.pid")
	if err := os.Truncate(pid, 0); err != nil {
		t.Fatal(err)
	}
	if err := s.Clear(); !errors.Is(err, errNoPID) {
		t.Fatalf("got %v, want %v", err, errNoPID)
	}
	long := time.Now().Add(-time.Minute)
	if err := os.Chtimes(pid, long, long); err != nil {
		t.Fatal(err)
	}
	if err := s.Clear(); err != nil {
		t.Fatal(err)
	}
}

// Data one directory away from where it is looked for is named, with the setting that takes it up.
func TestOldDataBesideAnEmptyDirectoryIsNamed(t *testing.T) {
	for _, tc := range []struct {
		name, dataDir string
		old           string // a cluster of version 15
		has           string // something else that lies about
		want          string // empty: the directory may be filled
	}{
		{name: "nothing", dataDir: "volume/pgdata"},
		{name: "at the top of the volume", dataDir: "volume/pgdata", old: "volume", want: "volume above it is a cluster of PostgreSQL 15"},
		{name: "at its top, and the directory is there", dataDir: "volume/pgdata", old: "volume", has: "volume/pgdata/", want: "volume above it is a cluster"},
		{name: "two levels up", dataDir: "volume/pgroot/data", old: "volume", want: "volume above it is a cluster"},
		{name: "below", dataDir: "volume", old: "volume/pgdata", want: "volume/pgdata is one, of PostgreSQL 15"},
		{name: "two levels below", dataDir: "volume", old: "volume/15/main", want: "volume/15/main is one"},
		{name: "of the version before", dataDir: "volume/16/main", old: "volume/15/main", want: "volume/15/main is a cluster of PostgreSQL 15"},
		{name: "of the version before, and the directory is there", dataDir: "volume/16/main", old: "volume/15/main", has: "volume/16/main/", want: "volume/15/main is a cluster"},
		{name: "another cluster of this version", dataDir: "volume/15/two", old: "volume/15/one"},
		{name: "files of somebody", dataDir: "volume", has: "volume/photos", want: `holds "photos" and no complete cluster`},
		{name: "a file system's own", dataDir: "volume", has: "volume/lost+found/"},
		{name: "a cluster", dataDir: "volume", old: "volume"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			root := t.TempDir()
			s := fixtureAt(t, filepath.Join(root, tc.dataDir))
			if tc.old != "" {
				pgtest.MakeFiles(t, filepath.Join(root, tc.old), clusterFiles...)
				if err := os.WriteFile(filepath.Join(root, tc.old, "PG_VERSION"), []byte("15\n"), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if tc.has != "" {
				pgtest.MakeFiles(t, root, tc.has)
			}
			got, asCopy := s.DescribeConflict(false), ""
			if !strings.Contains(tc.name, "version before") {
				asCopy = got
			}
			if s.DescribeConflict(true) != asCopy {
				t.Errorf("as a copy of a running cluster: got %q, want %q", s.DescribeConflict(true), asCopy)
			}
			if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) || got != "" && !strings.HasPrefix(got, "postgresql.data_dir: ") {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}
