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

// Preserved is an old data directory, or diverged WAL that was saved before a rewind.
type Preserved struct {
	Path   string
	Moved  time.Time
	Reason string
}

// ReasonRedundant is the reason for preserved data that the leader has in full.
const ReasonRedundant = "nothing-lost"

// Redundant reports whether the data can be deleted without loss: the leader had all of it, or the saved WAL contains
// no committed transaction.
func (a Preserved) Redundant() bool {
	if a.Reason == ReasonRedundant {
		return true
	}
	subject, kept := strings.CutPrefix(a.Reason, ReasonDivergedWAL+"-")
	// The parts are the timeline, the two halves of the fork LSN, and the transaction count. If the count is unknown,
	// an LSN replaces it and adds a fifth part.
	parts := strings.Split(subject, "-")
	return kept && len(parts) == 4 && parts[3] == "0"
}

// ListPreserved returns the preserved data, newest first.
func (d *Dir) ListPreserved() ([]Preserved, error) {
	dir := filepath.Join(d.stateDir, "preserved")
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("could not list preserved data: %w", err)
	}
	var out []Preserved
	for _, e := range entries {
		stamp, reason, ok := strings.Cut(e.Name(), "Z-")
		t, err := time.Parse(TimestampLayout, stamp+"Z")
		if !ok || err != nil || !e.IsDir() {
			continue // not created by pgha, so it must never be pruned
		}
		out = append(out, Preserved{Path: filepath.Join(dir, e.Name()), Moved: t, Reason: reason})
	}
	slices.SortFunc(out, func(a, b Preserved) int { return b.Moved.Compare(a.Moved) })
	return out, nil
}

// LowOnSpace reports whether a volume that holds preserved data has less than 25% free space. Preserved WAL and
// tablespaces stay on their own volumes.
func (d *Dir) LowOnSpace() (bool, error) {
	all, err := d.ListPreserved()
	if err != nil {
		return false, err
	}
	dirs := []string{d.stateDir}
	for _, p := range all {
		dirs = append(dirs, preservedTargets(p.Path)...)
	}
	for i, dir := range dirs {
		var fs unix.Statfs_t
		switch err := unix.Statfs(dir, &fs); {
		case err == nil && nearlyFull(fs):
			return true, nil
		case err != nil && i == 0: // an operator may have removed one of the others
			return false, fmt.Errorf("could not determine free space of %s: %w", dir, err)
		}
	}
	return false, nil
}

// nearlyFull reports whether df would show more than 75% used. Reserved blocks count as neither used nor available.
func nearlyFull(fs unix.Statfs_t) bool { return 3*fs.Bavail < fs.Blocks-fs.Bfree }

// RemovePreserved deletes preserved data, including WAL and tablespace directories that were preserved with it.
func (d *Dir) RemovePreserved(paths ...string) error {
	for _, path := range paths {
		for _, dir := range append(preservedTargets(path), path) {
			if err := fsutil.RemoveAll(dir); err != nil {
				return fmt.Errorf("could not remove preserved data: %w", err)
			}
		}
	}
	return nil
}

// preservedTargets returns the link targets that were renamed together with a preserved data directory.
func preservedTargets(path string) (out []string) {
	links, _ := linkPaths(path) // unreadable links are skipped
	for _, link := range links {
		// Only targets with this suffix were renamed by pgha. Never touch any other target.
		if target, err := os.Readlink(link); err == nil && strings.Contains(filepath.Base(target), ".preserved-") {
			out = append(out, target)
		}
	}
	return out
}

// Clear deletes the contents of the data directory and of the targets of pg_wal and the tablespace links (row H-229).
// Local files are saved for the next clone. Use Clear only when deletion was explicitly requested; otherwise use
// Preserve. The server must be stopped.
//
// The state is Partial for the whole deletion. pg_control is deleted first, so PostgreSQL cannot start on the remains.
func (d *Dir) Clear() error {
	if err := d.RequireStopped(); err != nil {
		return err
	}
	links, err := d.Links()
	if err = errors.Join(err, fsutil.RefuseMounts(d.path)); err != nil {
		return fmt.Errorf("could not empty the data directory: %w", err)
	}
	// A mount point has a lost+found directory, and pg_basebackup refuses a target that contains it. It is empty unless
	// fsck has recovered files, and fsck recreates it when needed.
	found := []string{d.Path("lost+found")}
	for _, l := range links {
		if filepath.Base(l.Path) != "pg_wal" {
			found = append(found, filepath.Join(l.Target, "lost+found"))
		}
	}
	for _, path := range found {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf(
				"could not empty the data directory: %w: pg_basebackup requires that lost+found be removed",
				err,
			)
		}
	}
	before, err := d.Unfinished()
	if err != nil {
		return err
	}
	if err := d.Begin(Marker{Operation: OpRemove}); err != nil {
		return err
	}
	if err := d.SaveLocalFiles(before, true); err != nil {
		return fmt.Errorf("could not empty the data directory: %w", err)
	}
	if err := fsutil.Remove(d.Path("global", "pg_control")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not empty the data directory: %w", err)
	}
	for _, l := range links {
		if err := fsutil.EmptyDir(l.Target); err != nil {
			return fmt.Errorf("could not empty the data directory: %w", err)
		}
	}
	if err := fsutil.EmptyDir(d.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not empty the data directory: %w", err)
	}
	d.log.Warn("deleted the contents of the data directory", zap.String("path", d.path))
	return d.Finish()
}

// TimestampLayout is the time format in the names of preserved data.
const TimestampLayout = "20060102T150405.000Z"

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
	if err := d.Finish(); err != nil {
		return path, fmt.Errorf("could not preserve the old data directory: %w", err)
	}
	d.log.Info("preserved the old data directory", zap.String("path", path), zap.String("reason", reason))
	return path, nil
}

// SanitizeReason makes a reason safe for use in a file name.
func SanitizeReason(reason string) string {
	clean := regexp.MustCompile("[^A-Za-z0-9_-]").ReplaceAllString(reason, "-")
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

// linkPaths returns the paths in a data directory that may be symbolic links: pg_wal and the tablespaces.
func linkPaths(dataDir string) ([]string, error) {
	out := []string{filepath.Join(dataDir, "pg_wal")}
	tablespaces, err := os.ReadDir(filepath.Join(dataDir, "pg_tblspc"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return out, err
	}
	for _, e := range tablespaces {
		out = append(out, filepath.Join(dataDir, "pg_tblspc", e.Name()))
	}
	return out, nil
}

// Link is a symbolic link from the data directory to WAL or a tablespace stored outside it.
type Link struct{ Path, Target string }

// Links returns the symbolic links for pg_wal and the external tablespaces. It fails on a link that it cannot validate,
// because moving or deleting part of a cluster is worse than leaving it untouched.
func (d *Dir) Links() ([]Link, error) {
	if mark, err := d.Unfinished(); err != nil || mark != nil && mark.Custom {
		return nil, err
	}
	all, err := linkPaths(d.path)
	if err != nil {
		return nil, err
	}
	var out []Link
	for _, link := range all {
		st, err := os.Lstat(link)
		if errors.Is(err, fs.ErrNotExist) || err == nil && st.IsDir() {
			continue
		}
		if err != nil {
			return nil, err
		}
		if _, inside := d.innerTarget(link); inside {
			continue // it is moved or deleted with the data directory
		}
		target, err := filepath.EvalSymlinks(link)
		if err != nil {
			return nil, fmt.Errorf("could not resolve symbolic link %s: %w", link, err)
		}
		if err := d.checkExclusive(link, target); err != nil {
			return nil, fmt.Errorf("symbolic link %s to %s: %w", link, target, err)
		}
		out = append(out, Link{Path: link, Target: target})
	}
	return out, nil
}

// checkExclusive fails if a link target contains anything besides the files of this server.
func (d *Dir) checkExclusive(link, target string) error {
	if data, err := filepath.EvalSymlinks(d.path); err != nil || fsutil.Inside(target, data) {
		return errors.Join(errors.New("target is inside the data directory"), err)
	}
	entries, err := os.ReadDir(target)
	if err != nil || len(entries) == 0 {
		return err
	}
	subject, expected := "WAL", isWALEntry
	if filepath.Base(link) != "pg_wal" {
		version := "PG_" // an unfinished clone may have no PG_VERSION yet
		if major, err := d.MajorVersion(); err == nil {
			version = fmt.Sprintf("PG_%d_", major)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		subject, expected = "tablespace", func(name string) bool {
			return strings.HasPrefix(name, version) || name == "lost+found"
		}
	}
	for _, e := range entries {
		if !expected(e.Name()) {
			hint := ""
			if strings.HasPrefix(e.Name(), "PG_") {
				hint = ": if pg_upgrade left it behind, remove it with delete_old_cluster.sh"
			}
			return fmt.Errorf("target contains %q, which is not part of the %s%s", e.Name(), subject, hint)
		}
	}
	return nil
}

// isWALEntry reports whether PostgreSQL or the file system creates entries with this name in pg_wal.
func isWALEntry(name string) bool {
	if slices.Contains([]string{"archive_status", "summaries", "lost+found"}, name) ||
		strings.HasPrefix(name, "xlogtemp.") || strings.HasPrefix(name, "RECOVERY") {
		return true
	}
	number, _, _ := strings.Cut(name, ".") // segments, partial segments, history files and backup history files
	return len(number) >= 8 && strings.Trim(number, "0123456789ABCDEF") == ""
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

// ReasonDivergedWAL is the prefix of the reason for WAL that was saved before a rewind. It is followed by the timeline
// and LSN of the fork, and by the number of lost transactions or, if that is unknown, the end of the WAL.
const ReasonDivergedWAL = "rewound-wal"
