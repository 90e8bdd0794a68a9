package agentcmd

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// An agent that restarts between removing the old data and cloning finds a dangling link.
func TestPrepareDirs_CreatesTargetOfDanglingLink(t *testing.T) {
	top := t.TempDir()
	for link, target := range map[string]string{"data": filepath.Join(top, "disk", "real"), "other": "disk/other"} {
		if err := os.Symlink(target, filepath.Join(top, link)); err != nil {
			t.Fatal(err)
		}
		if err := prepareDirs(filepath.Join(top, link)); err != nil {
			t.Fatal(err)
		}
		if st, err := os.Stat(filepath.Join(top, link)); err != nil || !st.IsDir() {
			t.Errorf("%s: %v", link, err)
		}
	}
}

// /run is empty after a reboot.
func TestPrepareSockets_CreatesMissingDirectories(t *testing.T) {
	dir := t.TempDir()
	c := config.Default()
	there, gone := filepath.Join(dir, "there"), filepath.Join(dir, "run", "postgresql")
	if err := os.Mkdir(there, 0o700); err != nil {
		t.Fatal(err)
	}
	c.PostgreSQL.Parameters = map[string]string{"unix_socket_directories": there + `, "` + gone + `",@abstract`}
	prepareSockets(c)
	for path, want := range map[string]os.FileMode{there: 0o700, gone: 0o755} {
		if st, err := os.Stat(path); err != nil || st.Mode().Perm() != want {
			t.Errorf("%s: %v, %v", path, st, err)
		}
	}
}
