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

	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// RetiredData is something that was moved away: a data directory, or the WAL that a rewind gave up.
type Preserved struct {
	Path   string
	Moved  time.Time
	Reason string
}

// SpareReason is the reason of data that was retired although the leader had everything in it.
const ReasonRedundant = "nothing-lost"

// Spare says that nothing is lost with it: the leader had everything, or no transaction was in the WAL that was kept.
func (a Preserved) Spare() bool {
	if a.Reason == ReasonRedundant {
		return true
	}
	what, kept := strings.CutPrefix(a.Reason, ReasonDivergedWAL+"-")
	// The timeline, the two halves of the fork's position and the number: where that is not known, a position stands for it.
	parts := strings.Split(what, "-")
	return kept && len(parts) == 4 && parts[3] == "0"
}

// Retired lists the retired data, newest first.
func (d *Dir) ListPreserved() ([]Preserved, error) {
	dir := filepath.Join(d.stateDir, "preserved")
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("aside: %w", err)
	}
	var out []Preserved
	for _, e := range entries {
		stamp, reason, ok := strings.Cut(e.Name(), "Z-")
		t, err := time.Parse(TimestampLayout, stamp+"Z")
		if !ok || err != nil || !e.IsDir() {
			continue // not ours to list, and so not ours to remove
		}
		out = append(out, Preserved{Path: filepath.Join(dir, e.Name()), Moved: t, Reason: reason})
	}
	slices.SortFunc(out, func(a, b Preserved) int { return b.Moved.Compare(a.Moved) })
	return out, nil
}

// SpaceIsTight says that the volume of the retired data has less than a quarter of its space left.
func (d *Dir) LowOnSpace() (bool, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(d.stateDir, &fs); err != nil {
		return false, fmt.Errorf("free space of %s: %w", d.stateDir, err)
	}
	return fs.Bavail < fs.Blocks/4, nil
}

// RemoveRetired deletes retired data.
func (d *Dir) RemovePreserved(paths ...string) error {
	for _, path := range paths {
		for _, dir := range append(linkedRetired(path), path) {
			if err := os.RemoveAll(dir); err != nil {
				return fmt.Errorf("remove retired data: %w", err)
			}
		}
	}
	return nil
}

// linkedRetired lists what was renamed together with a directory that was moved aside.
func linkedRetired(path string) (out []string) {
	links, _ := ways(path) // what cannot be read leads nowhere
	for _, link := range links {
		// The name says whether it was: anything else that is linked to is not ours.
		if target, err := os.Readlink(link); err == nil && strings.Contains(filepath.Base(target), ".aside-") {
			out = append(out, target)
		}
	}
	return out
}

// RemoveData deletes the contents of the data directory, and of what pg_wal and tablespaces link
// to (row H-229), but for this member's own files, which wait for the next copy (ownfiles.go). It is for callers that were told so by somebody: prefer Retire. The server must be down.
// From before the first file goes until the last is gone the directory reads as DataPartial, and without
// its pg_control, which goes first, no PostgreSQL starts on it either.
func (d *Dir) Clear() error {
	if err := d.RequireStopped(); err != nil {
		return err
	}
	links, err := d.Links()
	if err != nil {
		return fmt.Errorf("remove data: %w", err)
	}
	// A mount point has one, and no copy can be made beside it. It is empty unless a check of the file
	// system saved something there, and such a check makes it anew.
	found := []string{d.Path("lost+found")}
	for _, l := range links {
		if filepath.Base(l.Path) != "pg_wal" {
			found = append(found, filepath.Join(l.Target, "lost+found"))
		}
	}
	for _, path := range found {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove data: %w: nothing can be copied into a directory that holds it", err)
		}
	}
	before, err := d.Unfinished()
	if err != nil {
		return err
	}
	if err := d.Begin(Marker{Operation: "remove"}); err != nil {
		return err
	}
	if err := d.SaveLocalFiles(before, true); err != nil {
		return fmt.Errorf("remove data: %w", err)
	}
	if err := fsutil.Remove(d.Path("global", "pg_control")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove data: %w", err)
	}
	for _, l := range links {
		if err := fsutil.EmptyDir(l.Target); err != nil {
			return fmt.Errorf("remove data: %w", err)
		}
	}
	if err := fsutil.EmptyDir(d.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove data: %w", err)
	}
	d.log.Warn("data directory emptied", zap.String("path", d.path))
	return d.Finish()
}

// Moving aside renames, it never copies: it takes no space and no time, and undoes itself when
// one of its renames fails. What it cannot rename it refuses with the reason.

const TimestampLayout = "20060102T150405.000Z"

// CanRetire says why Retire would refuse once the server is down; nil if it should work. It changes
// nothing but for making the aside directory.
func (d *Dir) CanPreserve() error {
	links, err := d.Links()
	if err != nil {
		return fmt.Errorf("move aside: %w", err)
	}
	if err := canRename(links); err != nil {
		return err
	}
	dir, err := d.EnsurePreservedDir()
	if err != nil {
		return err
	}
	if same, err := sameVolume(d.path, dir); err != nil {
		return fmt.Errorf("move aside: %w", err)
	} else if !same {
		return fmt.Errorf("move aside: %s and %s are on different file systems: set state_dir beside the data, or data_dir below its mount point", d.path, dir)
	}
	return nil
}

func (d *Dir) EnsurePreservedDir() (string, error) {
	dir := filepath.Join(d.stateDir, "preserved")
	if err := errors.Join(d.EnsureDir(d.stateDir), d.EnsureDir(dir)); err != nil {
		return "", fmt.Errorf("aside directory: %w", err)
	}
	return dir, nil
}

// sameVolume says whether something can be renamed from one directory to the other.
func sameVolume(one, other string) (bool, error) {
	var a, b unix.Stat_t
	err := errors.Join(unix.Stat(one, &a), unix.Stat(other, &b))
	return a.Dev == b.Dev, err
}

// Retire renames the data directory to <state_dir>/preserved/<time>-<reason>, with the
// directories that pg_wal and tablespaces link to, and returns the new path. This member's own files wait for
// the next copy (ownfiles.go). The server must be down. Where the directory itself cannot be renamed, its contents are. A missing or empty data
// directory gives an empty path and no error.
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
	if err != nil {
		return "", fmt.Errorf("move aside: %w", err)
	}
	if err := canRename(links); err != nil {
		return "", err
	}
	// A crash between the renames leaves neither place complete: the mark says so.
	before, err := d.Unfinished()
	if err != nil {
		return "", err
	}
	if err := d.Begin(Marker{Operation: "move aside"}); err != nil {
		return "", err
	}
	if err := d.SaveLocalFiles(before, false); err != nil {
		return "", fmt.Errorf("move aside: %w", err)
	}
	if err := d.moveAll(links, stamp, path, before); err != nil {
		return "", fmt.Errorf("move aside: %w", errors.Join(err, d.RecoverLocalFiles()))
	}
	// Until the renames are durable the mark stands: after a loss of power, what was moved may be back in its place.
	parents := []string{dir, filepath.Dir(d.path)}
	for _, l := range links {
		parents = append(parents, filepath.Dir(l.Target))
	}
	for _, parent := range parents {
		if err := fsutil.Sync(parent); err != nil {
			return path, fmt.Errorf("move aside: %w", err)
		}
	}
	if err := d.Finish(); err != nil {
		return path, fmt.Errorf("move aside: %w", err)
	}
	d.log.Info("data directory moved aside", zap.String("path", path), zap.String("reason", reason))
	return path, nil
}

func SanitizeReason(reason string) string {
	clean := regexp.MustCompile("[^A-Za-z0-9_-]").ReplaceAllString(reason, "-")
	return clean[:min(len(clean), 60)]
}

// moveAll carries out the renames; if one fails, those before it are undone, and the mark is what it was before.
func (d *Dir) moveAll(links []Link, stamp, path string, before *Marker) error {
	aside := func(l Link) string { return l.Target + ".aside-" + stamp }
	done := 0
	undo := func(cause error) error {
		var failed error
		for _, l := range slices.Backward(links[:done]) {
			_ = os.Remove(l.Target) // the empty directory put in its place
			failed = errors.Join(failed, os.Rename(aside(l), l.Target))
		}
		if failed == nil {
			failed = d.RestoreMarker(before)
		}
		return errors.Join(cause, failed)
	}
	for _, l := range links {
		st, err := os.Stat(l.Target)
		if err == nil {
			err = os.Rename(l.Target, aside(l))
		}
		if err != nil {
			return undo(err)
		}
		done++
		if err := remakeDir(l.Target, st); err != nil {
			return undo(err)
		}
	}
	if err := d.moveData(path); err != nil {
		return undo(err)
	}
	// The links inside lead to where their targets went. A relative one leads nowhere from its new place, so they are not looked at again.
	for _, l := range links {
		link := filepath.Join(path, strings.TrimPrefix(l.Path, d.path))
		tmp := link + ".new"
		if err := errors.Join(os.Symlink(aside(l), tmp), os.Rename(tmp, link)); err != nil {
			return err
		}
	}
	return nil
}

// remakeDir puts an empty directory of the same owner and mode in the place of a moved one.
func remakeDir(dir string, like fs.FileInfo) error {
	if err := os.Mkdir(dir, like.Mode().Perm()); err != nil {
		return err
	}
	if err := os.Chmod(dir, like.Mode().Perm()); err != nil { // whatever the umask says
		return err
	}
	if sys, ok := like.Sys().(*syscall.Stat_t); ok && os.Geteuid() == 0 {
		return os.Chown(dir, int(sys.Uid), int(sys.Gid))
	}
	return nil
}

// moveData renames the data directory, or its entries where the directory itself cannot go (its
// parent belongs to somebody else, or it is a mount point).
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

// ways are where links may lead out of a data directory: the WAL and the tablespaces.
func ways(dataDir string) ([]string, error) {
	out := []string{filepath.Join(dataDir, "pg_wal")}
	spaces, err := os.ReadDir(filepath.Join(dataDir, "pg_tblspc"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return out, err
	}
	for _, e := range spaces {
		out = append(out, filepath.Join(dataDir, "pg_tblspc", e.Name()))
	}
	return out, nil
}

// outLink is a link of the data directory to a part of the cluster that lies elsewhere.
type Link struct{ Path, Target string }

// links lists where pg_wal and the tablespaces lead out of the data directory. It refuses a link that it
// does not understand, because half a cluster moved or removed is worse than none.
func (d *Dir) Links() ([]Link, error) {
	if mark, err := d.Unfinished(); err != nil || mark != nil && mark.Foreign {
		return nil, err
	}
	all, err := ways(d.path)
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
		target, err := filepath.EvalSymlinks(link)
		if err != nil {
			return nil, fmt.Errorf("link %s: %w", link, err)
		}
		if err := d.checkOwned(link, target); err != nil {
			return nil, fmt.Errorf("link %s to %s: %w", link, target, err)
		}
		out = append(out, Link{Path: link, Target: target})
	}
	return out, nil
}

// checkOwned refuses a linked directory that is not this server's alone.
func (d *Dir) checkOwned(link, target string) error {
	if data, err := filepath.EvalSymlinks(d.path); err != nil || fsutil.Inside(target, data) {
		return errors.Join(errors.New("leads back into the data directory"), err)
	}
	entries, err := os.ReadDir(target)
	if err != nil || len(entries) == 0 {
		return err
	}
	what, own := "WAL", ownWAL
	if filepath.Base(link) != "pg_wal" {
		version := "PG_" // of an unfinished copy none may be known
		if major, err := d.MajorVersion(); err == nil {
			version = fmt.Sprintf("PG_%d_", major)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		what, own = "tablespace", func(name string) bool { return strings.HasPrefix(name, version) || name == "lost+found" }
	}
	for _, e := range entries {
		if !own(e.Name()) {
			hint := ""
			if strings.HasPrefix(e.Name(), "PG_") {
				hint = ": if it is what pg_upgrade left of the old version, remove it (delete_old_cluster.sh)"
			}
			return fmt.Errorf("holds %q beside the %s%s", e.Name(), what, hint)
		}
	}
	return nil
}

// ownWAL says that PostgreSQL makes files or directories of such a name in pg_wal, or the file system does.
func ownWAL(name string) bool {
	if slices.Contains([]string{"archive_status", "summaries", "lost+found"}, name) || strings.HasPrefix(name, "xlogtemp.") || strings.HasPrefix(name, "RECOVERY") {
		return true
	}
	number, _, _ := strings.Cut(name, ".") // segments, partial ones, histories and backup labels
	return len(number) >= 8 && strings.Trim(number, "0123456789ABCDEF") == ""
}

// canRename refuses links to directories that cannot be renamed.
func canRename(links []Link) error {
	for _, l := range links {
		parent := filepath.Dir(l.Target)
		err := unix.Access(parent, unix.W_OK)
		if err != nil {
			err = fmt.Errorf("cannot be renamed in its parent: %w", err)
		} else if same, serr := sameVolume(l.Target, parent); serr != nil || !same {
			err = errors.Join(errors.New("is a mount point, which cannot be renamed"), serr)
		}
		if err != nil {
			return fmt.Errorf("move aside: link %s to %s: %w", l.Path, l.Target, err)
		}
	}
	return nil
}

// What a server wrote beyond the point where its history and the leader's part is nowhere else, and
// pg_rewind removes it. Before that, the WAL from there on is copied to where data directories are moved
// aside. Copied, not linked: pg_rewind may write to the very files.

// LostWALReason begins the reason of such retired data. It goes on with the timeline and the position of the fork,
// and with how many transactions are lost, or where the log ends if that is not known.
const ReasonDivergedWAL = "rewound-wal"
