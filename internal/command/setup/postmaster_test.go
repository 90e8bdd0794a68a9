package setup

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The result of findPostmaster becomes arguments of processes, which every user can read.
func TestFindPostmaster_IgnoresLinksToRootsFiles(t *testing.T) {
	dir, owner := t.TempDir(), &syscall.Credential{Uid: uint32(os.Geteuid())}
	lock, target := filepath.Join(dir, "postmaster.pid"), filepath.Join(dir, "target")
	writeTestFile(t, lock, strconv.Itoa(os.Getpid())+"\n\n\n5432\n/tmp\n")
	writeTestFile(t, target, "/precious/postgres")
	pgtest.Chown(t, lock)
	if err := os.Symlink(target, filepath.Join(dir, "postmaster.opts")); err != nil {
		t.Fatal(err)
	}
	if m, running := findPostmaster(dir, owner); !running || os.Geteuid() == 0 && strings.Contains(m.binDir, "precious") {
		t.Errorf("a file of root: got %+v, %t", m, running)
	}
	pgtest.Chown(t, target)
	if m, _ := findPostmaster(dir, owner); m.binDir != "/precious" {
		t.Errorf("a file of postgres: got %+v", m)
	}
}
