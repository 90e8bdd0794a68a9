package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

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

// TimestampLayout is the time format in the names of preserved data.
const TimestampLayout = "20060102T150405.000Z"

// ReasonDivergedWAL is the prefix of the reason for WAL that was saved before a rewind. It is followed by the timeline
// and LSN of the fork, and by the number of lost transactions or, if that is unknown, the end of the WAL.
const ReasonDivergedWAL = "rewound-wal"
