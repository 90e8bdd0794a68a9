package repo

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Any server that can write to a repository can begin a timeline there, such as a standby that was promoted by hand. A
// timeline is confirmed if a backup or Owner.Led has it or one of its descendants. Any other one that is not known to be
// foreign may be a stray server's, or that of a leader that was lost before it could record it.

// ForkError means that the repository does not show which of two histories is the cluster's.
type ForkError struct {
	// Unconfirmed is the later timeline. Recovery along it would discard archived WAL of Rival.
	Unconfirmed, Rival pgstate.Timeline
}

func (e *ForkError) Error() string {
	return fmt.Sprintf("timeline %d or timeline %d may be the cluster's", e.Rival, e.Unconfirmed)
}

// Remedy returns the two choices. setting is the text that precedes the number of a timeline to select it.
func (e *ForkError) Remedy(setting string) string {
	return fmt.Sprintf("choose %[1]s%[2]d if a stray server began timeline %[3]d, or %[1]s%[3]d if a failover or a "+
		"restore of the cluster did", setting, e.Rival, e.Unconfirmed)
}

// lastConfirmed returns tl if that is confirmed, and otherwise the highest confirmed timeline below it, or zero.
func (c Catalog) lastConfirmed(tl pgstate.Timeline) (last pgstate.Timeline) {
	evidence := slices.Clone(c.Owner().Led)
	for _, b := range c.Backups {
		if CheckMatch(b, c.SystemID, c.Major) == nil {
			evidence = append(evidence, b.Timeline)
		}
	}
	slices.Sort(evidence)
	for _, known := range slices.DeleteFunc(slices.Compact(evidence), c.Foreign) {
		for _, span := range wal.RecordedSpans(known, c.Histories[known].Ancestors) {
			if span.Timeline <= tl {
				last = max(last, span.Timeline)
			}
		}
	}
	return last
}

// afterRecord reports whether the leaders record their timelines, and tl is above all that they have recorded.
func (c Catalog) afterRecord(tl pgstate.Timeline) bool {
	led := c.Owner().Led
	return len(led) > 0 && tl > slices.Max(led)
}

// checkFork returns a *TargetError, which wraps a *ForkError, if tl is not confirmed and recovery along it would discard
// archived WAL that may be the cluster's.
//
// Patroni and older versions record nothing, and their failovers discard WAL too. Without a record, WAL therefore counts
// only if it was archived after tl had begun, which shows that two servers were writing.
func (c Catalog) checkFork(tl pgstate.Timeline) error {
	confirmed, strict, path := c.lastConfirmed(tl), c.afterRecord(tl), c.lineage(tl)
	for _, rival := range c.ownTimelines() {
		if rival < confirmed || rival >= tl {
			continue
		}
		i := slices.IndexFunc(path, func(s wal.Span) bool { return s.Timeline > rival }) // tl at the latest
		began := c.Histories[path[i].Timeline].Archived
		if slices.ContainsFunc(c.segmentsOn(c.lineage(rival)), func(s Segment) bool {
			return !c.reads(path, s) && (strict || s.Archived.After(began))
		}) {
			fork := &ForkError{tl, rival}
			return &TargetError{cause: fork, Remedy: fork.Remedy("timeline "), Reason: fmt.Sprintf(
				"the repository has two histories, and no leader has confirmed the later one: %s; %s",
				c.describeTimeline(rival), c.describeTimeline(tl))}
		}
	}
	return nil
}

// describeTimeline returns the beginning and the end of a timeline in the archive.
func (c Catalog) describeTimeline(tl pgstate.Timeline) string {
	text := fmt.Sprintf("timeline %d", tl)
	h := c.Histories[tl]
	if n := len(h.Ancestors); n > 0 {
		text += fmt.Sprintf(" began at %s (LSN %s) and", formatTime(h.Archived), h.Ancestors[n-1].Switch)
	}
	for _, s := range slices.Backward(c.Segments) {
		if s.Timeline == tl {
			return text + " was last archived at " + formatTime(s.Archived)
		}
	}
	return text + " has no archived WAL"
}
