package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/postgres/datadir"
)

// This file clears what a crash or a deleted data directory leaves behind and PostgreSQL refuses to overwrite.

// lockWriteTime is how long a starting server may take to fill a lock file that it has created.
const lockWriteTime = 2 * time.Second

// target is a directory that a clone fills. link is the corresponding path in the source's data directory.
type target struct {
	datadir.Target
	link string
}

// targets returns the WAL and tablespace directories outside the data directory that are filled with these options.
func (cl *Cloner) targets(spaces []tablespace, options []Option) (out []target) {
	for _, o := range options {
		if o.Name == "waldir" {
			out = append(out, target{datadir.Target{Path: o.Value, WAL: true}, "pg_wal"})
		}
	}
	for _, sp := range spaces {
		if dir := mappedLocation(sp.Location, options); !cl.Data.Contains(dir) {
			out = append(out, target{datadir.Target{Path: dir}, "pg_tblspc/" + sp.ID})
		}
	}
	return out
}

// isOrphan reports whether t holds only files of a former data directory, which preserveOrphans would move away. src is
// the zero Source for initdb. It returns an error if it cannot determine whether src uses t.
func (cl *Cloner) isOrphan(ctx context.Context, src Source, t target) (bool, error) {
	major, err := cl.programMajor(ctx, "postgres")
	entries, _ := os.ReadDir(t.Path)
	orphan := err == nil && len(entries) > 0 && datadir.IsOrphan(t.Target, major)
	if !orphan || src.Host == "" {
		return orphan, nil
	}
	shared, err := cl.sharesWith(ctx, src, t)
	if err != nil {
		return false, fmt.Errorf(
			"could not check whether the source uses the files in %s (move them away if it does not): %w",
			t.Path, err,
		)
	}
	return !shared, nil
}

// sharesWith reports whether the source uses the same directory, on shared storage or from another container. It tests
// whether a new file there is visible to the source.
func (cl *Cloner) sharesWith(ctx context.Context, src Source, t target) (bool, error) {
	conn, err := cl.sources.Connect(ctx, src)
	if err != nil {
		return false, err
	}
	defer closeConn(conn)
	// The name is one that IsOrphan accepts, in case a crash leaves the file behind.
	pattern := "xlogtemp.pgha"
	if entries, _ := os.ReadDir(t.Path); !t.WAL && len(entries) > 0 {
		pattern = entries[0].Name() + ".pgha"
	}
	probe, err := os.CreateTemp(t.Path, pattern)
	if err != nil {
		return false, err
	}
	defer func() { _ = errors.Join(probe.Close(), os.Remove(probe.Name())) }()
	visible := false
	err = conn.QueryRow(ctx, "SELECT size IS NOT NULL FROM pg_catalog.pg_stat_file($1, true)",
		t.link+"/"+filepath.Base(probe.Name())).Scan(&visible)
	return visible, err
}

// preserveOrphans empties the targets that hold files of a former data directory. The data directory must be empty.
func (cl *Cloner) preserveOrphans(ctx context.Context, src Source, targets []target) error {
	for _, t := range targets {
		orphan, err := cl.isOrphan(ctx, src, t)
		if err != nil {
			return err
		}
		if !orphan {
			continue // the program that fills it reports any other content
		}
		var source SourceInfo
		if src.Host != "" {
			if source, err = cl.sources.IdentifySource(ctx, src); err != nil {
				return err
			}
		}
		if err := cl.Data.PreserveOrphan(ctx, t.Target, source.SystemID); err != nil {
			return fmt.Errorf("%w: %w", datadir.ErrWrongState, err)
		}
	}
	return nil
}
