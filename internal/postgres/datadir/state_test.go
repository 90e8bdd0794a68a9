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

func TestState_ClassifiesByFiles(t *testing.T) {
	for _, tc := range []struct {
		name  string
		setup func(t *testing.T, s *fixture)
		want  State
	}{
		{"missing", func(*testing.T, *fixture) {}, Missing},
		{"empty", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "./") }, Empty},
		{"a fresh file system", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "lost+found/", ".snapshot") }, Empty},
		{"a cluster", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, clusterFiles...) }, Cluster},
		{
			"incomplete cluster without a marker",
			func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "PG_VERSION", "base/") }, Foreign,
		},
		{"unrelated files", func(t *testing.T, s *fixture) { pgtest.MakeFiles(t, s.path, "holiday.jpg") }, Foreign},
		{"cluster with a clone marker", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			if err := s.Begin(Marker{Operation: "clone", Source: "b"}); err != nil {
				t.Fatal(err)
			}
		}, Partial},
		{"cluster with an unparsable marker", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			pgtest.MakeFiles(t, s.stateDir, markerFile)
		}, Partial},
		{"empty with a clone marker", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, "./")
			if err := s.Begin(Marker{Operation: "clone", Source: "b"}); err != nil {
				t.Fatal(err)
			}
		}, Empty},
		{"a file in place of the directory", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, filepath.Dir(s.path), filepath.Base(s.path))
		}, Unreadable},
		{"unreadable marker", func(t *testing.T, s *fixture) {
			pgtest.MakeFiles(t, s.path, clusterFiles...)
			pgtest.MakeFiles(t, s.stateDir, markerFile+"/")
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

// An empty postmaster.pid is either being written right now or was left by a power loss.
func TestRequireStopped_EmptyPIDFileBlocksOnlyWhileRecent(t *testing.T) {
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

func TestDescribeConflict_FindsNearbyCluster(t *testing.T) {
	for _, tc := range []struct {
		name, dataDir string
		old           string // a cluster of version 15
		has           string // an additional file or directory
		want          string // empty if there is no conflict
	}{
		{name: "nothing", dataDir: "volume/pgdata"},
		{name: "at the top of the volume", dataDir: "volume/pgdata", old: "volume", want: "volume is a PostgreSQL 15 data directory"},
		{
			name: "at the top of the volume, data_dir exists", dataDir: "volume/pgdata", old: "volume",
			has: "volume/pgdata/", want: "volume is a PostgreSQL 15 data directory: point data_dir at it",
		},
		{
			name: "two levels up", dataDir: "volume/pgroot/data", old: "volume",
			want: "volume is a PostgreSQL 15 data directory: point data_dir at it",
		},
		{name: "below", dataDir: "volume", old: "volume/pgdata", want: "volume/pgdata is (PostgreSQL 15)"},
		{name: "two levels below", dataDir: "volume", old: "volume/15/main", want: "volume/15/main is (PostgreSQL 15)"},
		{
			name: "previous version", dataDir: "volume/16/main", old: "volume/15/main",
			want: "volume/15/main is a PostgreSQL 15 data directory",
		},
		{
			name: "previous version, data_dir exists", dataDir: "volume/16/main", old: "volume/15/main",
			has: "volume/16/main/", want: "volume/15/main is a PostgreSQL 15 data directory: run pg_upgrade",
		},
		{name: "another cluster of this version", dataDir: "volume/15/two", old: "volume/15/one"},
		{
			name: "unrelated files", dataDir: "volume", has: "volume/photos",
			want: `is not empty ("photos") and is not a complete data directory`,
		},
		{name: "only lost+found", dataDir: "volume", has: "volume/lost+found/"},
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
			if !strings.Contains(tc.name, "previous version") {
				asCopy = got
			}
			if s.DescribeConflict(true) != asCopy {
				t.Errorf("for a clone: got %q, want %q", s.DescribeConflict(true), asCopy)
			}
			if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) ||
				got != "" && !strings.HasPrefix(got, "postgresql.data_dir: ") {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}
