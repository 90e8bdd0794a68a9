package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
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
	// Redundant is set if the data can be deleted without loss: the leader had all of it, or the saved WAL contains no
	// committed transaction.
	Redundant bool
}

// ReasonRedundant is the reason for preserved data that the leader has in full.
const ReasonRedundant = "nothing-lost"

// manifestFile holds the manifest in a directory of preserved data.
const manifestFile = "pgha-preserved.json"

// manifest records what was known about data when it was preserved.
type manifest struct {
	// Directory is the name of the directory that it describes. A manifest in another one was copied or moved with the
	// data, which may have changed since.
	Directory string `json:"directory"`
	Redundant bool   `json:"redundant"`
}

// WriteManifest records in dir whether the data that is, or will be, preserved as path is redundant.
func (d *Dir) WriteManifest(dir, path string, redundant bool) error {
	text, err := json.Marshal(manifest{Directory: filepath.Base(path), Redundant: redundant})
	if err != nil {
		return err
	}
	return d.WriteFile(filepath.Join(dir, manifestFile), text, 0o600)
}

// redundantName matches the names of redundant data. Earlier releases wrote no manifest. The last number of
// saved WAL is its count of transactions.
var redundantName = regexp.MustCompile(`Z-(nothing-lost|rewound-wal-\d+-[0-9A-F]+-[0-9A-F]+-0)$`)

// isRedundant reads the manifest of preserved data. Without a valid one, the name decides: only the newest items that
// may be unique are kept, so counting a redundant one among them could displace one that is.
func isRedundant(path string) bool {
	var m manifest
	text, err := fsutil.ReadSmall(filepath.Join(path, manifestFile), fsutil.SmallFileMax)
	if err != nil || json.Unmarshal(text, &m) != nil || m.Directory != filepath.Base(path) {
		return redundantName.MatchString(path)
	}
	return m.Redundant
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
		path := filepath.Join(dir, e.Name())
		out = append(out, Preserved{Path: path, Moved: t, Reason: reason, Redundant: isRedundant(path)})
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
