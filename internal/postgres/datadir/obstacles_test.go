package datadir

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestCloneObstacles_AreFoundInAdvance(t *testing.T) {
	for want, change := range map[string]func(n *fixture){
		"<nil>":           func(n *fixture) { n.relocate("log") },
		"too long":        func(n *fixture) { n.writeFile("log/"+strings.Repeat("x", 96), "") },
		"base/5 is a sym": func(n *fixture) { n.writeFile("base/5/1", ""); n.relocate("base/5") },
		"pg_xact is a sy": func(n *fixture) { n.writeFile("pg_xact/0000", ""); n.relocate("pg_xact") },
		"not part of":     func(n *fixture) { n.relocate("pg_wal") },
	} {
		n := newFixture(t)
		n.makeCluster()
		change(n)
		if err := errors.Join(n.CheckReplaceable(), n.CheckCopyable(t.Context())); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A directory whose parent is not writable, or that is a mount point, cannot be renamed.
func TestMoveContents_CopiesIfRenameFails(t *testing.T) {
	n := newFixture(t)
	n.writeFile("space/PG_15_1/5/7", "rows")
	n.must(moveContents(t.Context(), n.Path("space"), n.Path("kept"), filepath.Join(pgtest.Dir(t), "missing", "space")))
	n.wantFile("kept/PG_15_1/5/7", "rows")
	if left, err := os.ReadDir(n.Path("space")); err != nil || len(left) > 0 {
		t.Errorf("left %v, %v", left, err)
	}
}

func TestIsOrphan_OnlyFilesOfThisVersion(t *testing.T) {
	for _, c := range []struct {
		files     []string
		wal, want bool
	}{
		{[]string{"PG_15_1/5/7"}, false, true},
		{[]string{"PG_15_1/5/7", "lost+found/"}, false, true},
		{[]string{"PG_15_1/5/7", "PG_14_1/5/7"}, false, false},
		{[]string{"archive_status/", "00000002.history"}, true, true},
		{[]string{"archive_status/", "notes"}, true, false},
	} {
		dir := pgtest.Dir(t)
		pgtest.MakeFiles(t, dir, c.files...)
		if got := IsOrphan(Target{Path: dir, WAL: c.wal}, 15); got != c.want {
			t.Errorf("%q: got %t", c.files, got)
		}
	}
}

// Containers and systemd units can each have their own directory at the same path.
func TestIsOrphan_ResolvesLinksAsTheirServerDoes(t *testing.T) {
	for setup, want := range map[string]bool{"true": false, "mount -t tmpfs tmpfs $0": true} {
		data, space := pgtest.Dir(t), pgtest.Dir(t)
		pgtest.MakeFiles(t, space, "PG_15_1/5/7")
		pgtest.MakeFiles(t, data, "pg_tblspc/")
		server := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c",
			setup+" && ln -s $0 pg_tblspc/1 && exec sleep 600", space)
		server.Dir = data
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = server.Wait() })
		pgtest.Wait(t, "the link", func() (bool, string) {
			_, err := os.Lstat(filepath.Join(data, "pg_tblspc", "1"))
			return err == nil, fmt.Sprint(err)
		})
		if got := IsOrphan(Target{Path: space}, 15); got != want {
			t.Errorf("after %q: got %t", setup, got)
		}
	}
}

func TestRemoval_SparesMountedVolume(t *testing.T) {
	for _, rel := range []string{"volume", "log/old files"} {
		n := newFixture(t)
		n.makeCluster()
		// A bind mount has the device number of the data directory.
		volume := pgtest.Dir(t)
		pgtest.MakeFiles(t, volume, "precious")
		n.must(os.MkdirAll(n.Path(rel), 0o700))
		n.must(unix.Mount(volume, n.Path(rel), "", unix.MS_BIND, ""))
		_, preserved := n.Preserve("replaced")
		refusals := []error{preserved, n.CanPreserve(), n.Clear(), n.RemovePreserved(n.Path())}
		n.must(unix.Unmount(n.Path(rel), unix.MNT_DETACH))
		state, _ := n.State()
		if _, err := os.Stat(filepath.Join(volume, "precious")); err != nil || state != Cluster {
			t.Errorf("%s: the data directory is %v, and the volume's file: %v", rel, state, err)
		}
		for _, err := range refusals {
			if !strings.Contains(fmt.Sprint(err), rel+" is a mount point") {
				t.Errorf("%s: got %v, want a refusal", rel, err)
			}
		}
	}
}
