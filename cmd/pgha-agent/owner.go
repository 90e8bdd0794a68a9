package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
)

// owner is the user that runs PostgreSQL and the agent and owns the state directory.
type owner struct{ uid, gid int }

// findOwner returns the current user, unless that is root. For root it returns the non-root owner of the data
// directory, or the user postgres. PostgreSQL refuses to run as root, and the agent needs no privileges.
func findOwner(c *config.Config) (owner, error) {
	if os.Geteuid() != 0 {
		return owner{os.Geteuid(), os.Getegid()}, nil
	}
	if st, err := os.Stat(c.PostgreSQL.DataDir); err == nil {
		if sys, ok := st.Sys().(*syscall.Stat_t); ok && sys.Uid != 0 {
			return owner{int(sys.Uid), int(sys.Gid)}, nil
		}
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return owner{}, fmt.Errorf("could not choose a user for PostgreSQL, which cannot run as root: create the "+
			"user postgres, or give the data directory %s to another user: %w",
			c.PostgreSQL.DataDir, err)
	}
	uid, err1 := strconv.Atoi(u.Uid)
	gid, err2 := strconv.Atoi(u.Gid)
	return owner{uid, gid}, errors.Join(err1, err2)
}

// prepareDirs creates the configured directories. It uses the owner's privileges where possible, because the owner may
// control the paths, including through symbolic links. It falls back to root's privileges only if the configuration is
// writable by root alone.
func prepareDirs(o owner, byRoot bool, dirs ...string) error {
	for _, dir := range dirs {
		if dir == "" {
			continue
		}
		err := fencer.AsUser(o.uid, o.gid, func() error { return makeDir(dir) })
		switch {
		case err != nil && !(byRoot && os.Geteuid() == 0 && errors.Is(err, os.ErrPermission)):
			return fmt.Errorf("could not create directory %s: %w (create it manually, owned by the user that runs PostgreSQL)", dir, err)
		case err != nil:
			mask := syscall.Umask(0o022) // the owner must be able to traverse the parents that root creates
			err := errors.Join(os.MkdirAll(filepath.Dir(dir), 0o755), os.Mkdir(dir, 0o700), os.Lchown(dir, o.uid, o.gid))
			syscall.Umask(mask)
			if err != nil {
				return fmt.Errorf("could not prepare directory %s: %w", dir, err)
			}
		case byRoot && isEmptyRootDir(dir):
			if err := os.Lchown(dir, o.uid, o.gid); err != nil {
				return fmt.Errorf("could not prepare directory %s: %w", dir, err)
			}
		}
	}
	return nil
}

// makeDir creates a directory, or the target of a dangling symbolic link. Such a link remains when the old data
// directory is moved away before a clone.
func makeDir(dir string) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		return nil
	}
	target, linkErr := os.Readlink(dir)
	if linkErr != nil {
		return err
	}
	if !filepath.IsAbs(target) {
		target = filepath.Join(filepath.Dir(dir), target)
	}
	return os.MkdirAll(target, 0o700)
}

// prepareSockets creates missing socket directories, because /run is empty after a reboot. It also creates
// stats_temp_directory, which Debian puts in /run for PostgreSQL 14. The server cannot start without them, and reports
// the error itself if this function fails.
func prepareSockets(o owner, byRoot bool, c *config.Config) {
	settings := c.PostgreSQL.Parameters
	for dir := range strings.SplitSeq(cmp.Or(settings["unix_socket_directories"], "/run/postgresql")+","+settings["stats_temp_directory"], ",") {
		dir = strings.Trim(strings.TrimSpace(dir), `"`)
		if _, err := os.Stat(dir); !filepath.IsAbs(dir) || !errors.Is(err, os.ErrNotExist) || prepareDirs(o, byRoot, dir) != nil {
			continue
		}
		_ = fencer.AsUser(o.uid, o.gid, func() error { return os.Chmod(dir, 0o755) }) //nolint:gosec // clients go there
	}
}

// writtenByRoot reports whether only root can modify or replace the configuration. Without a file, the configuration
// comes from root's environment.
func writtenByRoot(path string) bool {
	paths := []string{path}
	if entries, err := os.ReadDir(path); err == nil {
		for _, e := range entries {
			paths = append(paths, filepath.Join(path, e.Name()))
		}
	}
	return path == "" || !slices.ContainsFunc(paths, func(p string) bool { return !controlledByRoot(p) })
}

// maxSymlinks is the kernel's limit on symbolic links in a path.
const maxSymlinks = 40

// controlledByRoot reports whether only root can change the file that an absolute path resolves to, or create it if it
// does not exist. It checks every directory and link in the path, because write access to one of them allows replacing
// the next component.
func controlledByRoot(path string) bool {
	if !filepath.IsAbs(path) {
		return false
	}
	at, names := "/", strings.Split(path, "/")
	for links := 0; len(names) > 0; names = names[1:] {
		next := filepath.Join(at, names[0])
		st, err := os.Lstat(next)
		if errors.Is(err, os.ErrNotExist) {
			dir, err := os.Stat(at)
			return err == nil && (dir.Mode().Perm()&0o022 == 0 || readOnly(at))
		}
		if err != nil {
			return false
		}
		if sys, ok := st.Sys().(*syscall.Stat_t); !ok || sys.Uid != 0 {
			return false
		}
		if st.Mode()&os.ModeSymlink != 0 {
			target, err := os.Readlink(next)
			if links++; err != nil || links > maxSymlinks {
				return false
			}
			if filepath.IsAbs(target) {
				at = "/"
			}
			names = slices.Concat([]string{""}, strings.Split(target, "/"), names[1:])
			continue
		}
		// In a sticky directory, other users cannot replace root's entries.
		if st.Mode().Perm()&0o022 != 0 && st.Mode()&os.ModeSticky == 0 && !readOnly(next) {
			return false
		}
		at = next
	}
	return true
}

// readOnly reports whether a path is on a read-only mount, such as a ConfigMap volume.
func readOnly(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.ST_RDONLY != 0
}

// isEmptyRootDir reports whether a directory is owned by root and is empty except for lost+found.
func isEmptyRootDir(dir string) bool {
	st, err := os.Lstat(dir)
	if err != nil || !st.IsDir() || os.Geteuid() != 0 {
		return false
	}
	sys, ok := st.Sys().(*syscall.Stat_t)
	entries, err := os.ReadDir(dir)
	return ok && sys.Uid == 0 && err == nil && !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}

// dropPrivileges permanently switches all threads to the owner.
func (o owner) dropPrivileges() error {
	if os.Geteuid() != 0 || o.uid == 0 {
		return nil
	}
	groups := []int{o.gid}
	if u, err := user.LookupId(strconv.Itoa(o.uid)); err == nil {
		if ids, err := u.GroupIds(); err == nil {
			for _, id := range ids {
				if n, err := strconv.Atoi(id); err == nil && n != o.gid {
					groups = append(groups, n)
				}
			}
		}
		if err := errors.Join(os.Setenv("HOME", u.HomeDir), os.Setenv("USER", u.Username), os.Setenv("LOGNAME", u.Username)); err != nil {
			return err
		}
	}
	if err := syscall.Setgroups(groups); err != nil {
		return fmt.Errorf("could not switch to user %d: %w", o.uid, err)
	}
	if err := syscall.Setgid(o.gid); err != nil {
		return fmt.Errorf("could not switch to group %d: %w", o.gid, err)
	}
	if err := syscall.Setuid(o.uid); err != nil {
		return fmt.Errorf("could not switch to user %d: %w", o.uid, err)
	}
	return nil
}
