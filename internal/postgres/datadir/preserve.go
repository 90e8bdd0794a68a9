package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// CanPreserve returns the error that Preserve would return once the server is stopped, or nil if Preserve is expected
// to succeed. Its only side effect is to create the directory for preserved data.
func (d *Dir) CanPreserve() error {
	links, err := d.Links()
	if err = errors.Join(err, fsutil.RefuseMounts(d.path)); err != nil {
		return fmt.Errorf("could not preserve the old data directory: %w", err)
	}
	if err := canRename(links); err != nil {
		return err
	}
	dir, err := d.EnsurePreservedDir()
	if err != nil {
		return err
	}
	if same, err := sameVolume(d.path, dir); err != nil {
		return fmt.Errorf("could not preserve the old data directory: %w", err)
	} else if !same {
		return fmt.Errorf("could not preserve the old data directory: %s and %s are on different file systems: put "+
			"state_dir on the data volume, or set data_dir to a subdirectory of its mount point", d.path, dir)
	}
	return nil
}

// EnsurePreservedDir creates <state_dir>/preserved if necessary and returns its path.
func (d *Dir) EnsurePreservedDir() (string, error) {
	dir := filepath.Join(d.stateDir, "preserved")
	if err := errors.Join(d.EnsureDir(d.stateDir), d.EnsureDir(dir)); err != nil {
		return "", fmt.Errorf("could not create the directory for preserved data: %w", err)
	}
	return dir, nil
}

// sameVolume reports whether two paths are on the same file system, which rename(2) requires.
func sameVolume(one, other string) (bool, error) {
	var a, b unix.Stat_t
	err := errors.Join(unix.Stat(one, &a), unix.Stat(other, &b))
	return a.Dev == b.Dev, err
}

// Preserve renames the data directory to <state_dir>/preserved/<time>-<reason> and returns the new path. It also
// renames the targets of pg_wal and the tablespace links, and saves the local files for the next clone. If the
// directory itself cannot be renamed, its entries are moved. For a missing or empty data directory, Preserve returns an
// empty path and no error. The server must be stopped.
//
// Preserve never copies cluster data, so it is fast and needs no disk space. If a rename fails, the earlier ones are
// undone.
func (d *Dir) Preserve(reason string) (path string, err error) {
	if err := d.RequireStopped(); err != nil {
		return "", err
	}
	st, err := d.State()
	if err != nil {
		return "", err
	}
	if st == Missing || st == Empty {
		return "", d.Finish()
	}
	dir, err := d.EnsurePreservedDir()
	if err != nil {
		return "", err
	}
	stamp := time.Now().UTC().Format(TimestampLayout)
	path = filepath.Join(dir, stamp+"-"+SanitizeReason(reason))
	links, err := d.Links()
	if err = errors.Join(err, fsutil.RefuseMounts(d.path)); err != nil {
		return "", fmt.Errorf("could not preserve the old data directory: %w", err)
	}
	if err := canRename(links); err != nil {
		return "", err
	}
	// A crash between the renames leaves both locations incomplete, which the marker records.
	before, err := d.Unfinished()
	if err != nil {
		return "", err
	}
	if err := d.Begin(Marker{Operation: OpPreserve}); err != nil {
		return "", err
	}
	if err := d.SaveLocalFiles(before, false); err != nil {
		return "", fmt.Errorf("could not preserve the old data directory: %w", err)
	}
	if err := d.moveAll(links, stamp, path, before); err != nil {
		return "", fmt.Errorf("could not preserve the old data directory: %w", errors.Join(err, d.RecoverLocalFiles()))
	}
	// Keep the marker until the renames are durable, since a power loss could undo some of them.
	parents := []string{dir, filepath.Dir(d.path)}
	for _, l := range links {
		parents = append(parents, filepath.Dir(l.Target))
	}
	for _, parent := range parents {
		if err := fsutil.Sync(parent); err != nil {
			return path, fmt.Errorf("could not preserve the old data directory: %w", err)
		}
	}
	if err := d.WriteManifest(path, path, reason == ReasonRedundant); err != nil { // a full disk must not stop the clone
		d.log.Warn("could not write the manifest of the preserved data directory", zap.Error(err))
	}
	if err := d.Finish(); err != nil {
		return path, fmt.Errorf("could not preserve the old data directory: %w", err)
	}
	d.log.Info("preserved the old data directory", zap.String("path", path), zap.String("reason", reason))
	return path, nil
}

var unsafeInName = regexp.MustCompile("[^A-Za-z0-9_-]")

// SanitizeReason makes a reason safe for use in a file name.
func SanitizeReason(reason string) string {
	clean := unsafeInName.ReplaceAllString(reason, "-")
	return clean[:min(len(clean), 60)]
}

// moveAll performs the renames. If one fails, it undoes the earlier ones and restores the previous marker.
func (d *Dir) moveAll(links []Link, stamp, path string, before *Marker) error {
	preservedName := func(l Link) string { return l.Target + ".preserved-" + stamp }
	done := 0
	undo := func(cause error) error {
		var failed error
		for _, l := range slices.Backward(links[:done]) {
			_ = os.Remove(l.Target) // the empty replacement directory
			failed = errors.Join(failed, os.Rename(preservedName(l), l.Target))
		}
		if failed == nil {
			failed = d.RestoreMarker(before)
		}
		return errors.Join(cause, failed)
	}
	for _, l := range links {
		st, err := os.Stat(l.Target)
		if err == nil {
			err = os.Rename(l.Target, preservedName(l))
		}
		if err != nil {
			return undo(err)
		}
		done++
		if err := mkdirLike(l.Target, st); err != nil {
			return undo(err)
		}
	}
	inner := d.InnerTablespaces()
	if err := d.moveData(path); err != nil {
		return undo(err)
	}
	for oid, rel := range inner { // otherwise the preserved data would use the tablespace of the next clone
		if err := replaceLink(filepath.Join(path, "pg_tblspc", oid), filepath.Join(path, rel)); err != nil {
			return err
		}
	}
	// Point the preserved links at the renamed targets. Relative links no longer resolve after the move, so use the
	// targets recorded earlier.
	for _, l := range links {
		link := filepath.Join(path, strings.TrimPrefix(l.Path, d.path))
		if err := replaceLink(link, preservedName(l)); err != nil {
			return err
		}
	}
	return nil
}

// mkdirLike creates an empty directory with the owner and mode of like.
func mkdirLike(dir string, like fs.FileInfo) error {
	if err := os.Mkdir(dir, like.Mode().Perm()); err != nil {
		return err
	}
	if err := os.Chmod(dir, like.Mode().Perm()); err != nil { // override the umask
		return err
	}
	if sys, ok := like.Sys().(*syscall.Stat_t); ok && os.Geteuid() == 0 {
		return os.Chown(dir, int(sys.Uid), int(sys.Gid))
	}
	return nil
}

// moveData renames the data directory. If that fails, because it is a mount point or its parent is not writable,
// moveData moves the entries instead.
func (d *Dir) moveData(path string) error {
	err := os.Rename(d.path, path)
	if err == nil {
		return nil
	}
	entries, err2 := os.ReadDir(d.path)
	if err2 != nil {
		return errors.Join(err, err2)
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	for i, e := range entries {
		err := os.Rename(d.Path(e.Name()), filepath.Join(path, e.Name()))
		if err == nil || e.Name() == "lost+found" {
			continue
		}
		errs := []error{err}
		for _, back := range entries[:i] {
			if back.Name() != "lost+found" {
				errs = append(errs, os.Rename(filepath.Join(path, back.Name()), d.Path(back.Name())))
			}
		}
		return errors.Join(append(errs, os.Remove(path))...)
	}
	return fsutil.Sync(d.path)
}

// canRename fails if a link target cannot be renamed.
func canRename(links []Link) error {
	for _, l := range links {
		parent := filepath.Dir(l.Target)
		err := unix.Access(parent, unix.W_OK)
		if err != nil {
			err = fmt.Errorf("parent directory of the target is not writable: %w", err)
		} else if same, serr := sameVolume(l.Target, parent); serr != nil || !same {
			err = errors.Join(errors.New("target is a mount point and cannot be renamed"), serr)
		}
		if err != nil {
			return fmt.Errorf("could not preserve the old data directory: symbolic link %s to %s: %w", l.Path, l.Target,
				err)
		}
	}
	return nil
}
