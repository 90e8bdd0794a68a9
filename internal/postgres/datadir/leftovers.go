package datadir

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/procfs"
)

// A data directory that is deleted by hand, or lost with its volume, leaves its separate WAL directory and its
// tablespaces behind. pg_basebackup and initdb refuse to use them until they are empty.

// orphanPrefix starts the name of preserved files whose origin is unknown. ListPreserved ignores that name, so they are
// never deleted.
const orphanPrefix = "orphaned-"

// Target is a directory outside the data directory that a clone or initdb fills.
type Target struct {
	Path string
	WAL  bool // a WAL directory; otherwise a tablespace
}

// IsOrphan reports whether the target contains WAL or a tablespace of the given major version, nothing else, and is not
// used by a running server on this host.
func IsOrphan(t Target, major int) bool {
	entries, err := os.ReadDir(t.Path)
	return err == nil && len(entries) > 0 && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		if t.WAL {
			return !isWALEntry(e.Name()) || e.Name() == "lost+found"
		}
		return !strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major)) && e.Name() != "lost+found"
	}) && !linkedByRunningServer(t.Path)
}

// linkedByRunningServer reports whether dir is the pg_wal or a tablespace of a running server. Every PostgreSQL process
// has its data directory as its working directory. Servers of other users are not visible, but cannot use dir either.
func linkedByRunningServer(dir string) bool {
	want, err := os.Stat(dir)
	pids, err2 := procfs.PIDs()
	if err != nil || err2 != nil {
		return true
	}
	for _, pid := range pids {
		links, _ := linkPaths(procfs.Path(pid, "cwd")) // most processes have none
		for _, link := range links {
			// The same path can be another directory in a container or a unit with its own mounts.
			if target, _ := os.Readlink(link); filepath.IsAbs(target) {
				link = filepath.Join(procfs.Path(pid, "root"), target)
			}
			if st, err := os.Stat(link); err == nil && os.SameFile(st, want) {
				return true
			}
		}
	}
	return false
}

// PreserveOrphan empties a target by moving its contents to the preserved data. WAL of the cluster with the given
// system identifier may be the only copy of some commits, and is kept like diverged WAL. Anything else may belong to a
// stopped server of another cluster, and is kept until an operator deletes it; see Orphans.
func (d *Dir) PreserveOrphan(ctx context.Context, t Target, system uint64) error {
	dir, err := d.EnsurePreservedDir()
	if err != nil {
		return err
	}
	from, err := filepath.EvalSymlinks(t.Path)
	if err != nil {
		return err
	}
	// pg_basebackup refuses a tablespace with this directory, which is empty unless fsck has recovered files.
	if err := os.Remove(filepath.Join(from, "lost+found")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if entries, err := os.ReadDir(from); len(entries) == 0 {
		return err
	}
	stamp := time.Now().UTC().Format(TimestampLayout)
	to := filepath.Join(dir, orphanPrefix+stamp+"-"+SanitizeReason(filepath.Base(from)))
	if t.WAL && system != 0 && walSystemID(from) == system {
		item := filepath.Join(dir, stamp+"-old-wal")
		if err := d.EnsureDir(item); err != nil {
			return err
		}
		defer func() { _ = os.Remove(item) }() // succeeds only if it stayed empty
		to = filepath.Join(item, "pg_wal")
	}
	if err := moveContents(ctx, from, to, from+".preserved-"+stamp); err != nil {
		return fmt.Errorf("could not move the files of a former data directory out of %s: %w", t.Path, err)
	}
	d.log.Warn("preserved files that a former data directory left behind", zap.String("from", t.Path),
		zap.String("path", to))
	return nil
}

// moveContents leaves from empty and makes its contents available at to. It renames from to sibling if possible, which
// needs no space, and makes to a link. Otherwise it copies the contents.
func moveContents(ctx context.Context, from, to, sibling string) error {
	st, err := os.Stat(from)
	if err != nil {
		return err
	}
	if os.Rename(from, sibling) == nil {
		return errors.Join(os.Symlink(sibling, to), mkdirLike(from, st), fsutil.Sync(filepath.Dir(from)),
			fsutil.Sync(filepath.Dir(to)))
	}
	free, err := FreeSpace(filepath.Dir(to))
	if size := TreeSize(ctx, from); err != nil || size > free/2 { // the clone needs space there too
		return errors.Join(err,
			fmt.Errorf("it cannot be renamed, and a copy of %d MB would take more than half of the "+
				"free space in %s: move or delete its contents", size>>20, filepath.Dir(to)))
	}
	err = copyTree(from, to)
	if err == nil {
		err = errors.Join(fsutil.Sync(filepath.Dir(to)), filepath.WalkDir(to, func(
			path string, e fs.DirEntry, err error,
		) error {
			if err != nil || !e.IsDir() {
				return err
			}
			return fsutil.Sync(path)
		}))
	}
	if err != nil {
		return errors.Join(err, fsutil.RemoveAll(to))
	}
	return fsutil.EmptyDir(from)
}

// walSystemID returns the system identifier in the first WAL segment of dir, or zero.
func walSystemID(dir string) uint64 {
	const offset = 24 // of xlp_sysid in XLogLongPageHeaderData
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if len(e.Name()) != 24 {
			continue
		}
		if b, err := fsutil.ReadSmall(filepath.Join(dir, e.Name()), offset+8); err == nil && len(b) == offset+8 {
			return binary.NativeEndian.Uint64(b[offset:])
		}
	}
	return 0
}

// Orphans returns the directories that PreserveOrphan has kept for an operator.
func (d *Dir) Orphans() (paths []string) {
	dir := filepath.Join(d.stateDir, "preserved")
	entries, _ := os.ReadDir(dir) // there may be none
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), orphanPrefix) {
			continue
		}
		if path, err := filepath.EvalSymlinks(filepath.Join(dir, e.Name())); err == nil {
			paths = append(paths, path)
		}
	}
	return paths
}

// PostgreSQL only warns about a tablespace inside the data directory, but pg_basebackup cannot copy it: it creates the
// directory once for the tablespace and again for the data directory, and fails. A clone therefore receives such a
// tablespace in a staging directory, and moves it into place afterwards.

// Contains reports whether path is the data directory or inside it, after resolving the symbolic links that exist.
func (d *Dir) Contains(path string) bool {
	return fsutil.Inside(resolveExisting(path), resolveExisting(d.path))
}

// resolveExisting resolves the symbolic links in the part of an absolute path that exists.
func resolveExisting(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolveExisting(parent), filepath.Base(path))
	}
	return path
}

// StagingDir returns the directory in which a clone receives a tablespace that belongs inside the data directory. It is
// inside too, so it is on the same file system and is removed with a failed clone.
func (d *Dir) StagingDir(oid string) string { return d.Path("pgha_tablespace_" + oid) }

// PlaceTablespace moves a tablespace from its staging directory to location, and updates its link.
func (d *Dir) PlaceTablespace(oid, location string) error {
	if !d.Contains(location) { // a restored symbolic link may have changed that
		return fmt.Errorf("tablespace directory %s is no longer inside the data directory: set tablespace-mapping in "+
			"postgresql.basebackup", location)
	}
	staged := d.StagingDir(oid)
	entries, err := os.ReadDir(staged)
	if err := errors.Join(err, d.EnsureDir(location)); err != nil {
		return err
	}
	for _, e := range entries {
		// A source that reaches its data directory by another path sends the files twice.
		to := filepath.Join(location, e.Name())
		if err := errors.Join(fsutil.RemoveAll(to), os.Rename(filepath.Join(staged, e.Name()), to)); err != nil {
			return err
		}
	}
	return errors.Join(replaceLink(d.Path("pg_tblspc", oid), location), os.Remove(staged))
}

// replaceLink atomically points a symbolic link at target.
func replaceLink(link, target string) error {
	tmp := link + ".new"
	return errors.Join(os.Symlink(target, tmp), os.Rename(tmp, link))
}

// innerTarget returns the target of a tablespace link relative to the data directory, if it is inside. The target need
// not exist, because a removal may have been interrupted.
func (d *Dir) innerTarget(link string) (rel string, inside bool) {
	target, err := os.Readlink(link)
	if err != nil || filepath.Base(link) == "pg_wal" || !filepath.IsAbs(target) || !d.Contains(target) {
		return "", false
	}
	rel, err = filepath.Rel(resolveExisting(d.path), resolveExisting(target))
	return rel, err == nil
}

// InnerTablespaces returns the tablespaces inside the data directory: their paths relative to it, by OID.
func (d *Dir) InnerTablespaces() map[string]string {
	out := map[string]string{}
	links, _ := linkPaths(d.path) // Links reports the error
	for _, link := range links {
		if rel, inside := d.innerTarget(link); inside {
			out[filepath.Base(link)] = rel
		}
	}
	return out
}
