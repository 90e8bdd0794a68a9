package postgres

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// This file finds and deletes the unarchived WAL that no checkpoint removes: the saved files, and those of a server
// that is stopped, for example by a full volume.

// Stranded returns those files, sorted by name. slot is the name of the archive slot. It leaves out the files in pg_wal
// that recovery or another slot needs.
func (b Backlog) Stranded(slot string) (files []pgstate.WaitingSegment, segmentSize int64, err error) {
	s := b.Server
	c, err := s.Data.Control()
	if err != nil {
		return nil, 0, err
	}
	paths := s.Archive.Saved()
	if s.Data.RequireStopped() == nil {
		from, needed := s.Slots.StoredPositions(slot)
		if needed == 0 || c.Redo < needed {
			needed = c.Redo
		}
		names, err := s.Archive.Owes(Owed{From: from, Before: needed})
		if err != nil {
			return nil, 0, err
		}
		paths = append(paths, names...)
	}
	size := pgstate.LSN(c.WALSegmentSize)
	for _, path := range paths {
		name := filepath.Base(path)
		_, n, _ := wal.ParseFileName(name[:min(len(name), 24)], size) // a history file has no position
		files = append(files, pgstate.WaitingSegment{Name: name, End: (n + 1) * size})
	}
	slices.SortFunc(files, func(x, y pgstate.WaitingSegment) int { return strings.Compare(x.Name, y.Name) })
	return slices.Compact(files), int64(size), nil
}

// DeleteStranded deletes the named files as far as Stranded still returns them, and returns those that it has deleted.
func (b Backlog) DeleteStranded(slot string, names []string) (deleted []string, err error) {
	s := b.Server
	files, _, err := b.Stranded(slot)
	c, unreadable := s.Data.Control()
	if err := errors.Join(err, unreadable); err != nil {
		return nil, fmt.Errorf("could not drop unarchived WAL: %w", err)
	}
	_, needed := s.Slots.StoredPositions(slot)
	stopped := s.Data.RequireStopped() == nil
	for _, f := range files {
		if _, named := slices.BinarySearch(names, f.Name); !named {
			continue
		}
		paths := []string{filepath.Join(s.Archive.savedPath(c.SystemID), f.Name)}
		// A saved file can be the copy of one that the server needs.
		if stopped && len(f.Name) == 24 && f.End <= c.Redo && (needed == 0 || f.End <= needed) {
			status := s.statusPath(f.Name)
			paths = append(paths, status+readySuffix, status+doneSuffix, s.Data.Path("pg_wal", f.Name))
		}
		for _, path := range paths {
			if err := fsutil.Remove(path); err != nil {
				return deleted, fmt.Errorf("could not drop unarchived WAL: %w", err)
			}
		}
		deleted = append(deleted, f.Name)
	}
	return deleted, nil
}
