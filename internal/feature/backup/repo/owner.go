package repo

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The annotations of a backup that identify who took it, and who owns the repository.
const (
	// MemberAnnotation names the member whose files were copied. Only backups that pgha took have it.
	MemberAnnotation = "pgha-member"
	// OwnerAnnotation holds the ID of the cluster that took the backup, or that has adopted the repository since.
	OwnerAnnotation = "pgha-cluster-id"
	// TimelinesAnnotation holds Owner.First, followed by Owner.Foreign, as decimal numbers with spaces between them.
	TimelinesAnnotation = "pgha-timelines"
	// LedAnnotation holds Owner.Led in the same form. It is written together with TimelinesAnnotation.
	LedAnnotation = "pgha-led-timelines"
)

// Owner is the record of the only cluster that may write to a repository.
type Owner struct {
	// ID is empty if no backup has one. Backup is the newest backup that does.
	ID, Backup string
	// First is the timeline on which the owner took the repository over from another cluster, or zero.
	First pgstate.Timeline
	// Foreign holds the timelines above its own that the owner has found in the archive, in ascending order.
	Foreign []pgstate.Timeline
	// Led holds the timelines that a leader was on, without their ancestors, in ascending order. The last one was current
	// when the record was written, and the others were discarded. It is empty if only older versions have led.
	Led []pgstate.Timeline
}

// maxLed limits Owner.Led, which grows with each restore.
const maxLed = 32

// Annotations returns the record as annotations of a backup.
func (o Owner) Annotations() map[string]string {
	return map[string]string{
		OwnerAnnotation:     o.ID,
		TimelinesAnnotation: formatTimelines(slices.Concat([]pgstate.Timeline{o.First}, o.Foreign)),
		LedAnnotation:       formatTimelines(o.Led),
	}
}

// LedOn returns the record after a leader has been on timeline tl, which has the given ancestors.
func (o Owner) LedOn(tl pgstate.Timeline, ancestors pgstate.History) Owner {
	discarded := slices.DeleteFunc(slices.Clone(o.Led), func(led pgstate.Timeline) bool {
		return led >= tl || slices.ContainsFunc(ancestors, func(e pgstate.HistoryEntry) bool { return e.Timeline == led })
	})
	o.Led = append(discarded[max(0, len(discarded)+1-maxLed):], tl)
	return o
}

func formatTimelines(list []pgstate.Timeline) string {
	var words []string
	for _, tl := range list {
		words = append(words, strconv.FormatUint(uint64(tl), 10))
	}
	return strings.Join(words, " ")
}

// parseTimelines returns nil if text is empty or invalid.
func parseTimelines(text string) (list []pgstate.Timeline) {
	for word := range strings.FieldsSeq(text) {
		tl, err := strconv.ParseUint(word, 10, 32)
		if err != nil {
			return nil
		}
		list = append(list, pgstate.Timeline(tl))
	}
	return list
}

// Owner returns the record in the backups of the current database system. Older versions wrote no TimelinesAnnotation.
// Without it, First is the timeline of the first backup after those of another cluster.
func (c Catalog) Owner() (o Owner) {
	if c.owner != nil {
		return *c.owner
	}
	var oldest pgstate.Timeline
	for _, b := range slices.Backward(c.Backups) {
		id := b.Annotations[OwnerAnnotation]
		switch {
		case id == "" || b.SystemID != c.SystemID:
			continue
		case o.ID == "":
			o.ID, o.Backup = id, b.Name
		case id != o.ID:
			o.First = oldest
			return o
		}
		if list := parseTimelines(b.Annotations[TimelinesAnnotation]); len(list) > 0 {
			o.First, o.Foreign, o.Led = list[0], list[1:], parseTimelines(b.Annotations[LedAnnotation])
			return o
		}
		oldest = b.Timeline
	}
	return o
}

// descends reports whether tl is one of the given timelines, or has one among its ancestors.
func (c Catalog) descends(tl pgstate.Timeline, from ...pgstate.Timeline) bool {
	return slices.Contains(from, tl) || slices.ContainsFunc(c.Histories[tl].Ancestors,
		func(e pgstate.HistoryEntry) bool { return slices.Contains(from, e.Timeline) })
}

// Foreign reports whether another cluster wrote a timeline while the owner had the repository. The timelines from
// before the takeover are the owner's past, and are not foreign.
func (c Catalog) Foreign(tl pgstate.Timeline) bool {
	o := c.Owner()
	own := []pgstate.Timeline{o.First}
	for _, b := range c.Backups { // the owner may have been restored to a time before the takeover
		if b.Timeline > o.First && b.SystemID == c.SystemID && b.Annotations[OwnerAnnotation] == o.ID {
			own = append(own, b.Timeline)
		}
	}
	_, known := c.Histories[tl]
	return c.descends(tl, o.Foreign...) || known && o.First != 0 && tl > o.First && !c.descends(tl, own...)
}

// timelines returns the timelines in the archive in ascending order, without the numbers that were only reserved. The
// history file of those has a switch at 0/1, where no server can have WAL.
func (c Catalog) timelines() []pgstate.Timeline {
	found := map[pgstate.Timeline]bool{}
	for tl, h := range c.Histories {
		if n := len(h.Ancestors); n == 0 || h.Ancestors[n-1].Switch != 1 {
			found[tl] = true
		}
	}
	for _, s := range c.Segments {
		found[s.Timeline] = true
	}
	return slices.Sorted(maps.Keys(found))
}

// OwnerTimeline returns the highest timeline in the archive that is not foreign, or 1 if there is none.
func (c Catalog) OwnerTimeline() pgstate.Timeline {
	for _, tl := range slices.Backward(c.timelines()) {
		if !c.Foreign(tl) {
			return tl
		}
	}
	return 1
}

// ForeignTimelines returns the foreign timelines in the archive, in ascending order.
func (c Catalog) ForeignTimelines() []pgstate.Timeline {
	return slices.DeleteFunc(c.timelines(), func(tl pgstate.Timeline) bool { return !c.Foreign(tl) })
}

// OwnerOn returns the record that the owner keeps while its primary is on timeline tl, whose history must be in c.
// The caller must confirm after the listing that it is still the leader, or a higher timeline may be its successor's.
func (c Catalog) OwnerOn(tl pgstate.Timeline) Owner {
	o := c.Owner().LedOn(tl, c.Histories[tl].Ancestors)
	if o.First != 0 && !c.descends(tl, o.First) {
		o.First = tl
	}
	higher := slices.DeleteFunc(c.timelines(), func(other pgstate.Timeline) bool { return other <= tl })
	// An operator may have restored a foreign timeline on purpose.
	o.Foreign = slices.DeleteFunc(slices.Concat(o.Foreign, higher),
		func(other pgstate.Timeline) bool { return c.descends(tl, other) })
	slices.Sort(o.Foreign)
	o.Foreign = slices.Compact(o.Foreign)
	return o
}

// OwnedOn returns c as if OwnerOn had been recorded, so that the leader need not wait for its next inspection.
func (c Catalog) OwnedOn(tl pgstate.Timeline) Catalog {
	if _, archived := c.Histories[tl]; archived || tl == 1 {
		o := c.OwnerOn(tl)
		c.owner = &o
	}
	return c
}
