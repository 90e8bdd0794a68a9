package backupapi

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Window describes the points in the history of one timeline that can be restored.
type Window struct {
	Timeline  pgstate.Timeline `json:"timeline"`
	Intervals []Interval       `json:"intervals"` // oldest first
	Gaps      []Gap            `json:"gaps"`      // oldest first
}

// NeedsBackup reports whether the newest archived WAL of the timeline cannot be reached from any backup.
func (w Window) NeedsBackup() bool {
	return len(w.Intervals) == 0 || len(w.Gaps) > 0 && w.Gaps[len(w.Gaps)-1].Open
}

// Includes reports whether recovery can start from the named backup.
func (w Window) Includes(backup string) bool {
	return slices.ContainsFunc(w.Intervals, func(v Interval) bool { return slices.Contains(v.Backups, backup) })
}

// Interval is a period that is covered by backups and gapless WAL.
type Interval struct {
	// From is the first whole second after the end of the first backup. To is Segment.Archived of the last segment.
	From    time.Time   `json:"from"`
	To      time.Time   `json:"to"`
	FromLSN pgstate.LSN `json:"from_lsn"`
	ToLSN   pgstate.LSN `json:"to_lsn"`
	Backups []string    `json:"backups"` // oldest first
}

// Gap is a period after an interval that cannot be restored, because WAL is missing or has expired.
type Gap struct {
	From         time.Time `json:"from"`
	To           time.Time `json:"to,omitzero"` // zero for an open gap
	FirstMissing string    `json:"first_missing"`
	Missing      int       `json:"missing_segments"` // consecutive ones, from FirstMissing on
	// Open means that no backup follows the gap, so the WAL that is being archived is useless.
	Open bool `json:"open"`
}

// Range is a sequence of consecutive segments of one timeline.
type Range struct {
	Timeline pgstate.Timeline `json:"timeline"`
	First    string           `json:"first"` // file name
	Last     string           `json:"last"`
	From     pgstate.LSN      `json:"from_lsn"`
	To       pgstate.LSN      `json:"to_lsn"` // exclusive
}

// DescribeForeign returns a sentence about the given foreign timelines, without a full stop.
func DescribeForeign(timelines []pgstate.Timeline) string {
	var numbers []string
	for _, tl := range timelines {
		numbers = append(numbers, strconv.FormatUint(uint64(tl), 10))
	}
	return "another cluster has archived " + english.PluralWord(len(numbers), "timeline", "") + " " +
		strings.Join(numbers, ", ") + " to this repository"
}
