package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// maxInspected limits the entries that one check visits.
	maxInspected = 10000
	// maxBackupPath is the longest path in bytes that the tar format of a base backup allows.
	maxBackupPath = 99
)

// CheckReplaceable returns an error if a clone could not replace the data directory.
func (d *Dir) CheckReplaceable() error {
	if _, err := d.Links(); err != nil {
		return err
	}
	for _, rel := range slices.Sorted(maps.Values(d.InnerTablespaces())) {
		if err := d.checkSameVolume(rel); err != nil {
			return err
		}
	}
	return nil
}

// CheckMounts returns an error if a volume is mounted inside the data directory. It would move with the preserved data,
// and prevents a clone into a directory that has to be emptied.
func (d *Dir) CheckMounts() error {
	entries, _ := os.ReadDir(d.path) // CheckCopyable reports the error
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		if err := d.checkSameVolume(e.Name()); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) checkSameVolume(rel string) error {
	if same, err := sameVolume(d.path, d.Path(rel)); err == nil && !same {
		return fmt.Errorf("%s is a mount point inside the data directory: mount it elsewhere and link to it",
			d.Path(rel))
	}
	return nil
}

// CheckCopyable returns an error if a base backup of the data directory would fail or be incomplete. It inspects the
// places where people and tools put files, and not the files of each table.
func (d *Dir) CheckCopyable(ctx context.Context) error {
	visited := 0
	return fs.WalkDir(os.DirFS(d.path), ".", func(rel string, e fs.DirEntry, err error) error {
		visited++
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil // removed meanwhile
		case err != nil:
			return err
		case visited > maxInspected || ctx.Err() != nil:
			return fs.SkipAll
		}
		if err := d.checkEntry(rel, e); err != nil {
			return err
		}
		if e.IsDir() && (filepath.Dir(rel) == "base" || strings.HasPrefix(e.Name(), "PG_") ||
			rel != "base" && slices.Contains(ClusterDirs(), rel)) {
			return fs.SkipDir
		}
		return nil
	})
}

// checkEntry checks one entry, given by its path relative to the data directory.
func (d *Dir) checkEntry(rel string, e fs.DirEntry) error {
	path, access := d.Path(rel), uint32(unix.R_OK)
	switch {
	case e.Type()&fs.ModeSymlink != 0:
		// A base backup creates the other directories of the cluster empty, or follows the link.
		needed := strings.Fields("base global pg_commit_ts pg_logical pg_multixact pg_tblspc pg_twophase pg_xact")
		if filepath.Dir(rel) == "base" || slices.Contains(needed, rel) {
			return fmt.Errorf(
				"%s is a symbolic link, which pg_basebackup skips: move its target there, or use a tablespace", path,
			)
		}
		return nil
	case e.IsDir():
		access |= unix.X_OK
	case !e.Type().IsRegular():
		return nil // skipped with a warning
	}
	if len(rel) > maxBackupPath {
		return fmt.Errorf("the name of %s is too long for pg_basebackup: move it out of the data directory", path)
	}
	if errors.Is(unix.Access(path, access), fs.ErrPermission) {
		return fmt.Errorf("PostgreSQL cannot read %s: change its owner, or move it out of the data directory", path)
	}
	return nil
}
