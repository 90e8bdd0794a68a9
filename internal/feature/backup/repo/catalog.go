package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const defaultSegmentSize = 16 << 20

// CheckMatch returns a *TargetError if b belongs to another database system or major version. Zero matches any.
func CheckMatch(b backupapi.Backup, systemID uint64, major int) error {
	switch {
	case major != 0 && b.Major != major:
		return targetErrorf("choose another backup, or restore it into a new cluster of that version",
			"backup %s is from PostgreSQL %d, but this member runs version %d", b.Name, b.Major, major)
	case systemID != 0 && b.SystemID != systemID:
		return targetErrorf("choose another backup, or restore it into a new cluster",
			"backup %s is from database system %d, but this cluster is %d", b.Name, b.SystemID, systemID)
	}
	return nil
}

// Segment is a complete WAL segment in the archive.
type Segment struct {
	Timeline pgstate.Timeline
	Start    pgstate.LSN
	// Archived is when it was stored, or when it was completed if the local server shows that. Its commits are older.
	Archived time.Time
}

// History is a timeline history file in the archive.
type History struct {
	Ancestors pgstate.History
	Archived  time.Time
}

// Catalog is the content of one repository at one moment. Its exported methods perform no I/O.
type Catalog struct {
	Repo string
	// SystemID and Major identify the database system whose WAL is listed. They are zero if unknown. Backups may also
	// include backups from before a major upgrade.
	SystemID    uint64
	Major       int
	SegmentSize uint64             // in bytes
	Backups     []backupapi.Backup // oldest first
	// Segments is sorted by timeline and position.
	Segments  []Segment
	Histories map[pgstate.Timeline]History
	// Waiting is the number of segments that the local server has completed, and that are not in the repository yet.
	Waiting int
	// inFlight holds the names of the missing segments that the local server was still archiving during the listing.
	// Later ones can arrive before them.
	inFlight []string
	// owner, if set, replaces the record in the backups.
	owner *Owner
}

// SinceLastFull returns the newest full backup, followed by all later backups.
func (c Catalog) SinceLastFull() []backupapi.Backup {
	for i, b := range slices.Backward(c.Backups) {
		if b.Type == backupapi.Full {
			return c.Backups[i:]
		}
	}
	return nil
}

// addArchiveStatus completes a listing that began at the given time.
// It corrects the times of segments that waited for the archiver, and sets Waiting. A status file has the
// time at which its segment was completed. That of an unarchived segment limits the time of the segment before it.
func (c *Catalog) addArchiveStatus(dataDir string, listed time.Time) {
	entries, _ := os.ReadDir(dataDir + "/pg_wal/archive_status") // the member may have no data
	for _, e := range entries {
		name, status, _ := strings.Cut(e.Name(), ".")
		tl, number, ok := wal.ParseFileName(name, c.segmentSize())
		info, err := e.Info()
		if !ok || err != nil || status != "ready" && status != "done" {
			continue
		}
		i, found := slices.BinarySearchFunc(c.Segments, Segment{Timeline: tl, Start: number * c.segmentSize()},
			compareSegments)
		if !found {
			i--
			if status == "ready" {
				c.Waiting++
			}
			// Renaming the status file changes this time. The file system's clock is coarse.
			stat, ok := info.Sys().(*syscall.Stat_t)
			if status == "ready" || ok && time.Unix(stat.Ctim.Unix()).After(listed.Add(-clockResolution)) {
				c.inFlight = append(c.inFlight, name)
			}
		}
		if i >= 0 && c.Segments[i].Timeline == tl && info.ModTime().Before(c.Segments[i].Archived) {
			c.Segments[i].Archived = info.ModTime().UTC().Truncate(clockResolution)
		}
	}
}

// sort establishes the documented order, and removes segments that are stored twice.
func (c *Catalog) sort() {
	slices.SortStableFunc(c.Backups, func(a, b backupapi.Backup) int { return a.Stop.Compare(b.Stop) })
	slices.SortFunc(c.Segments, compareSegments)
	c.Segments = slices.CompactFunc(c.Segments, func(a, b Segment) bool { return compareSegments(a, b) == 0 })
}

func compareSegments(a, b Segment) int {
	return cmp.Or(cmp.Compare(a.Timeline, b.Timeline), cmp.Compare(a.Start, b.Start))
}

func (c Catalog) segmentSize() pgstate.LSN {
	return pgstate.LSN(cmp.Or(c.SegmentSize, defaultSegmentSize))
}

func (c Catalog) fileName(tl pgstate.Timeline, at pgstate.LSN) string {
	return wal.FileName(tl, uint64(at), uint64(c.segmentSize()))
}

// addSegment adds the segment with the given file name, unless the name has another form.
func (c *Catalog) addSegment(name string, archived time.Time) {
	if tl, number, ok := wal.ParseFileName(name, c.segmentSize()); ok {
		c.Segments = append(c.Segments, Segment{tl, number * c.segmentSize(), archived})
	}
}

// segmentSizeFor returns the segment size at which the file with the given name contains at. No tool lists the size.
func segmentSizeFor(name string, at pgstate.LSN) uint64 {
	for size := uint64(1 << 20); size <= 1<<30 && len(name) == 24; size *= 2 {
		if wal.FileName(0, uint64(at), size)[8:] == name[8:] {
			return size
		}
	}
	return defaultSegmentSize
}

// Newest returns the highest timeline in the repository, or 1 if it is empty.
func (c Catalog) Newest() pgstate.Timeline {
	newest := pgstate.Timeline(1)
	for tl := range c.Histories {
		newest = max(newest, tl)
	}
	if n := len(c.Segments); n > 0 {
		newest = max(newest, c.Segments[n-1].Timeline)
	}
	return newest
}

// LastSegment returns the file name of the last segment of the owner's highest timeline that has one, or "".
func (c Catalog) LastSegment() string {
	name, _ := c.LastArchived()
	return name
}

// LastArchived is like LastSegment, and also returns when that segment was archived.
func (c Catalog) LastArchived() (name string, at time.Time) {
	foreign := c.ForeignTimelines()
	for _, s := range slices.Backward(c.Segments) {
		if !slices.Contains(foreign, s.Timeline) {
			return c.fileName(s.Timeline, s.Start), s.Archived
		}
	}
	return "", at
}

// Ranges returns the archived WAL, sorted by timeline and position.
func (c Catalog) Ranges() []backupapi.Range {
	var ranges []backupapi.Range
	for _, s := range c.Segments {
		if n := len(ranges); n == 0 || ranges[n-1].Timeline != s.Timeline || ranges[n-1].To != s.Start {
			ranges = append(ranges, backupapi.Range{Timeline: s.Timeline, From: s.Start})
		}
		ranges[len(ranges)-1].To = s.Start + c.segmentSize()
	}
	for i, r := range ranges {
		ranges[i].First, ranges[i].Last = c.fileName(r.Timeline, r.From), c.fileName(r.Timeline, r.To-1)
	}
	return ranges
}

func historyFileName(tl pgstate.Timeline) string { return fmt.Sprintf("%08X.history", uint32(tl)) }

// historyKey identifies one version of a history file.
type historyKey struct {
	repo     string
	timeline pgstate.Timeline
	archived int64 // Unix time
}

// historyCache holds parsed history files, which would otherwise cost one process each in every listing.
type historyCache struct{ parsed sync.Map }

// add adds a history file to c. It calls read unless the file is cached.
func (h *historyCache) add(c *Catalog, key historyKey, read func() ([]byte, error)) error {
	value, cached := h.parsed.Load(key)
	ancestors, _ := value.(pgstate.History)
	if !cached {
		text, err := read()
		if err == nil {
			ancestors, err = wal.ParseHistory(key.timeline, string(text))
		}
		if err != nil {
			return fmt.Errorf("could not read %s: %w", historyFileName(key.timeline), err)
		}
		h.parsed.Store(key, ancestors)
	}
	c.Histories[key.timeline] = History{ancestors, time.Unix(key.archived, 0).UTC()}
	return nil
}

// ErrNoBackup means that no repository contains a backup.
var ErrNoBackup = errors.New("the repository contains no backup")

// Named returns the repository of t with the given name, or all of them if the name is empty.
func Named(t Tool, name string) ([]string, error) {
	switch {
	case name == "":
		return t.Repos(), nil
	case slices.Contains(t.Repos(), name):
		return []string{name}, nil
	}
	return nil, fmt.Errorf("unknown repository %q: expected %s", name, strings.Join(t.Repos(), " or "))
}

// NewestBackup returns the newest backup in any of repos, and the catalog of its repository. A repository that cannot
// be listed is an error only if no other one has a backup.
func NewestBackup(ctx context.Context, t Tool, repos []string) (catalog Catalog, newest backupapi.Backup, err error) {
	var errs []error
	for _, name := range repos {
		c, err := t.Catalog(ctx, name)
		if n := len(c.Backups); err == nil && n > 0 && c.Backups[n-1].Stop.After(newest.Stop) {
			catalog, newest = c, c.Backups[n-1]
		}
		errs = append(errs, err)
	}
	if newest.Name != "" {
		return catalog, newest, nil
	}
	if err := errors.Join(errs...); err != nil {
		return catalog, newest, err
	}
	return catalog, newest, ErrNoBackup
}
