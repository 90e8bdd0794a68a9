package fsutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRefuseMounts_FailsIfMountsAreUnknown(t *testing.T) {
	dir := t.TempDir()
	file, loop := filepath.Join(dir, "file"), filepath.Join(dir, "loop")
	var limit unix.Rlimit
	err := errors.Join(os.WriteFile(file, nil, 0o600), os.Symlink(loop, loop), unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(RefuseMounts(dir), RefuseMounts(dir+"/none"), RemoveAll(dir+"/none/below")); err != nil {
		t.Errorf("without a mount: %v", err)
	}
	if RefuseMounts(loop) == nil {
		t.Error("a path that cannot be resolved has passed")
	}

	// Without a free descriptor, the mount table cannot be read, but a file can still be removed.
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	refused, removed := RefuseMounts(dir), RemoveAll(file)
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err != nil || refused == nil || removed == nil || errors.Is(refused, fs.ErrNotExist) {
		t.Errorf("RefuseMounts: %v; RemoveAll: %v; the file: %v", refused, removed, err)
	}
}

func TestRefuseMounts_ResolvesRelativePaths(t *testing.T) {
	t.Chdir("/")
	if err := RefuseMounts("."); err == nil {
		t.Error("no mount was found below the root directory, not even /proc")
	}
}
