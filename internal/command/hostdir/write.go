package hostdir

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/hostfile"
)

// CheckDirectory refuses a path at which another user, such as postgres, could redirect root's write with a link.
func CheckDirectory(path string) error {
	dir, err := filepath.Abs(filepath.Dir(path))
	if err != nil || os.Geteuid() != 0 || OnlyRootControls(dir) {
		return err
	}
	return errhint.With(
		fmt.Errorf("could not write %s: its path has a link, or a directory that other users than root can change", path),
		"make root the owner of %s and its parents, with mode 755", dir)
}

// Write replaces a file atomically and durably, and creates its directory if necessary.
func Write(f hostfile.File) (err error) {
	mode := os.FileMode(0o600)
	group := -1
	switch {
	case f.Public:
		mode = 0o644
	case f.Group != "":
		mode = 0o640
		if group, err = LookupGroup(f.Group); err != nil {
			return err
		}
	}
	if err := replace(f, mode, group); err != nil {
		return fmt.Errorf("could not write %s: %w", f.Path, err)
	}
	return nil
}

func replace(f hostfile.File, mode os.FileMode, group int) error {
	dir := filepath.Dir(f.Path)
	if err := MakePublicDir(dir); err != nil {
		return err
	}
	finish := func(t *os.File) error { return errors.Join(t.Chown(-1, group), t.Chmod(mode), t.Sync()) }
	if err := fsutil.Replace(f.Path, []byte(f.Text), finish); err != nil {
		return err
	}
	return fsutil.Sync(dir)
}

// LookupGroup returns the primary group of a user, or -1 if the caller is not root and files keep the caller's group.
func LookupGroup(name string) (int, error) {
	if os.Geteuid() != 0 {
		return -1, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return 0, errhint.With(fmt.Errorf("could not find the user %s: %w", name, err),
			"install the package pgha, or run: useradd --system --user-group %s", name)
	}
	return strconv.Atoi(u.Gid)
}

// OnlyRootControls reports whether all existing parts of a path are directories that only root can change. Another user
// could otherwise redirect root's changes with a link.
func OnlyRootControls(dir string) bool {
	var stat syscall.Stat_t
	if syscall.Lstat(dir, &stat) == nil && (stat.Uid != 0 || stat.Mode&0o022 != 0) { // a link has all permissions
		return false
	}
	parent := filepath.Dir(dir)
	// In a sticky directory of root, such as /tmp, other users cannot replace an existing entry of root.
	if stat.Mode != 0 && syscall.Lstat(parent, &stat) == nil && stat.Uid == 0 && stat.Mode&syscall.S_ISVTX != 0 {
		parent = filepath.Dir(parent)
	}
	return dir == "/" || OnlyRootControls(parent)
}

// MakePublicDir is like os.MkdirAll but overrides a strict umask, which would lock the services out.
func MakePublicDir(dir string) error {
	if Exists(dir) {
		return nil
	}
	if err := MakePublicDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) //nolint:gosec // each file has its own permissions
}
