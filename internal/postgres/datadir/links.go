package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
)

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
