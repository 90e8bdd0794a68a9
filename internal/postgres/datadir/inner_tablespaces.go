package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/fsutil"
)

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
		if err := errors.Join(os.RemoveAll(to), os.Rename(filepath.Join(staged, e.Name()), to)); err != nil {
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
