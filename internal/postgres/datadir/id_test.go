package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// Writing the marker fails here, which simulates a crash between the two writes. The ID must already be gone.
func TestBegin_ResetsIDBeforeWritingMarker(t *testing.T) {
	t.Parallel()
	s := newFixture(t)
	pgtest.MakeFiles(t, s.stateDir, dataIDFile, markerFile+"/")
	if err := s.Begin(Marker{Operation: "rewind", Source: "b"}); err == nil {
		t.Fatal("Begin succeeded although the marker path is a directory")
	}
	if _, err := os.Stat(filepath.Join(s.stateDir, dataIDFile)); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("the data ID was not removed: %v", err)
	}
}

// The disk and the ID file are not rechecked while the same postmaster runs, but a new operation still invalidates the
// ID.
func TestCachedID_SkipsChecksForSamePostmaster(t *testing.T) {
	t.Parallel()
	n := fixtureAt(t, pgtest.Start(t).DataDir)
	id, err := n.ID()
	if err != nil || id == "" {
		t.Fatalf("data ID %q, %v", id, err)
	}
	under := func(postmaster int) {
		t.Helper()
		if got, err := n.CachedID(postmaster); got != id || err != nil {
			t.Fatalf("postmaster %d: got %q, %v; want %q", postmaster, got, err, id)
		}
	}
	under(42)
	if !n.idDisk.known || n.idDisk.postmaster != 42 {
		t.Fatalf("disk cache with a running server: %+v", n.idDisk)
	}
	marker := n.Path(IDFile)
	pgtest.Run(t, "mv", marker, marker+".away")
	under(42)
	pgtest.Run(t, "mv", marker+".away", marker)
	n.idDisk.name = "another" // stale entry cached for the previous postmaster
	under(43)
	under(0)
	if n.idDisk.postmaster != 0 {
		t.Fatalf("disk cache without a server: %+v", n.idDisk)
	}
	under(43)
	if err := n.Begin(Marker{Operation: "rewind", Source: "b"}); err != nil {
		t.Fatal(err)
	}
	if got, err := n.CachedID(43); !errors.Is(err, ErrWrongState) {
		t.Fatalf("during an operation: got %q, %v; want ErrWrongState", got, err)
	}
}

func TestDiskName_UsesStableIdentifier(t *testing.T) {
	root := t.TempDir()
	pgtest.MakeFiles(t, root, "devices/vda/wwid", "devices/vda/vda1/partition", "devices/dm-0/dm/uuid", "devices/ram/x")
	for name, to := range map[string]string{"254:1": "devices/vda/vda1", "253:0": "devices/dm-0", "1:0": "devices/ram"} {
		if err := os.Symlink(filepath.Join(root, to), filepath.Join(root, name)); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		major, minor uint32
		want         string
	}{{254, 1, "wwid 15"}, {253, 0, "dm/uuid 15"}, {1, 0, ""}, {9, 9, ""}} {
		if got := diskName(root, tc.major, tc.minor); got != tc.want {
			t.Errorf("%d:%d: %q, want %q", tc.major, tc.minor, got, tc.want)
		}
	}
}
