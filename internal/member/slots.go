package member

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// What a member knows of replication slots beyond a look at its server. The rules go by it: a logical slot that is made anew, or moved too far,
// loses changes without an error. Callers of all these functions hold the lock.

// MissedFor is how long a leader names the slots of others that it lacks: who does not need them has nothing to do.
const MissedFor = 24 * time.Hour

// SlotNames are slots, and the moment that they speak of.
type SlotNames struct {
	Names []string
	At    election.Instant
}

// SlotMemory lasts from one look at the server to the next.
type SlotMemory struct {
	// Missed are the slots, other than members', that the last leader published.
	Missed SlotNames
	status int64 // the revision of the status key that they were read from
	// tried are the logical slots that the last start should have brought, and did not.
	tried []string
}

// SeeSlots adds to a look what follows from its slots.
func (f *Facts) SeeSlots(l *Seen, now election.Instant) {
	if l.Said == nil || l.Refused {
		return
	}
	if missed := &f.SlotMemory.Missed; f.Own.Held() { // who drops one of these later knows that
		missed.Names = slices.DeleteFunc(missed.Names, func(name string) bool { return hasSlot(l.Said.Slots, name) })
	}
	published := &f.Known.Cluster.Status
	positions, _ := f.SlotPositions(l.Said.Slots, published.Optime)
	l.SlotsMoved = f.Own.Held() && !slices.Equal(positions, published.Slots)
	before, _ := f.SlotPositions(f.Local.Slots, published.Optime)
	if l.SlotsMoved && !slices.EqualFunc(positions, before, func(x, y election.SlotPosition) bool { return x.Name == y.Name }) {
		f.Known.StatusAt = 0 // a slot has come or gone, and a successor must know that
	}
	if l.Said.Role == election.RoleStandby {
		l.SlotsLackSince = f.lacksSlots(l.Said.Slots, now)
	}
}

// HasSlot says that the server had a slot at the last look.
func (f *Facts) HasSlot(name string) bool { return hasSlot(f.Local.Slots, name) }

func hasSlot(slots []election.Slot, name string) bool {
	return slices.ContainsFunc(slots, func(s election.Slot) bool { return s.Name == name })
}

// Permanent says that the configuration asks for a slot.
func (f *Facts) Permanent(name string) bool {
	return slices.ContainsFunc(f.Policy.Slots.Permanent, func(w election.WantedSlot) bool { return w.Name == name })
}

// GuestSlots are the slots here that are no member's: a subscriber's, a backup tool's.
func (f *Facts) GuestSlots() (out []election.Slot) {
	for _, s := range f.Local.Slots {
		if m, _ := f.Known.SlotUser(s.Name); m == nil && !s.Temporary {
			out = append(out, s)
		}
	}
	return out
}

// PublishSlots adds a leader's slots to its status: how far they are, and which the next leader should have, or miss.
func (f *Facts) PublishSlots(status *election.Status, now election.Instant) {
	status.Slots, status.RetainSlots = f.SlotPositions(f.Local.Slots, status.Optime)
	status.GuestSlots = f.MissingSlots(now)
	for _, s := range f.GuestSlots() {
		if !slices.ContainsFunc(f.Policy.Slots.Ignore, func(p election.SlotPattern) bool { return p.Matches(&s) }) {
			status.GuestSlots = append(status.GuestSlots, s.Name)
		}
	}
	slices.Sort(status.GuestSlots)
}

// SlotPositions says how far the leader itself is, and the users of its slots: members, readers of permanent slots, and of those that PostgreSQL
// copies. Names are the members' slots among them (rows D-64 and D-65). Standbys keep the WAL that these users would need there.
func (f *Facts) SlotPositions(slots []election.Slot, own election.LSN) (positions []election.SlotPosition, names []string) {
	if !f.Policy.UseSlots {
		return nil, nil
	}
	add := func(name string, at election.LSN, member bool) {
		positions = append(positions, election.SlotPosition{Name: name, LSN: at})
		if member && !f.Permanent(name) {
			names = append(names, name)
		}
	}
	self := election.SlotName(f.Self.Name)
	add(self, own, true)
	for i := range slots {
		s := &slots[i]
		m, _ := f.Known.SlotUser(s.Name)
		if member := m != nil && s.Physical; s.Position() != 0 && s.Name != self && (member || s.Failover || f.Permanent(s.Name)) {
			add(s.Name, s.Position(), member)
		}
	}
	slices.SortFunc(positions, func(x, y election.SlotPosition) int { return strings.Compare(x.Name, y.Name) })
	slices.Sort(names)
	return positions, names
}

// noteMissedSlots keeps what a successor would have to know of the leader's slots. A leader reads that until it has published its own: after
// a restart of its agent, what it lacked before.
func (f *Facts) noteMissedSlots(now election.Instant) {
	st, missed := &f.Known.Cluster.Status, &f.SlotMemory.Missed
	if back := &f.Known.Back; missed.At != 0 && (st.ModRevision == 0 || back.At != 0 && st.ModRevision <= back.Revision) {
		return // the store has lost what this member remembers
	}
	if !f.Own.Held() || missed.At == 0 || st.ModRevision < f.Own.Revision && st.ModRevision != f.SlotMemory.status {
		names := slices.Clone(st.GuestSlots)
		for _, w := range f.Policy.Slots.Permanent { // a Patroni that leads publishes no other
			if w.Logical() && st.HasSlot(w.Name) && !slices.Contains(names, w.Name) {
				names = append(names, w.Name)
			}
		}
		*missed, f.SlotMemory.status = SlotNames{names, now}, st.ModRevision
	}
}

// MissingSlots are those that the leader before this one had, and this server lacks. A physical one that the configuration asks for is made
// anew at once. A logical one is missing until somebody who knows its reader makes it.
func (f *Facts) MissingSlots(now election.Instant) []string {
	wanted, missed := f.Policy.Slots.Permanent, f.SlotMemory.Missed
	return slices.DeleteFunc(slices.Clone(missed.Names), func(name string) bool {
		i := slices.IndexFunc(wanted, func(w election.WantedSlot) bool { return w.Name == name })
		return f.HasSlot(name) || i < 0 && now-missed.At >= MissedFor || i >= 0 && !wanted[i].Logical()
	})
}

// LogicalSlots are the permanent logical slots that a member of these tags should have in order to lead one day (row H-114).
func (f *Facts) LogicalSlots(t election.Tags) (want []election.WantedSlot) {
	if t.NoFailover || f.belowArchive(t) || !f.Policy.UseSlots || !f.Policy.Slots.Logical {
		return nil
	}
	for _, w := range f.Policy.Slots.Permanent {
		if w.Logical() {
			want = append(want, w)
		}
	}
	return want
}

// belowArchive says that a member, or one on the way from the primary to it, never streams: the primary does not hear what a logical slot there needs.
func (f *Facts) belowArchive(t election.Tags) bool {
	for range len(f.Known.Cluster.Members) + 1 { // some may follow each other
		if t.NoStream {
			return true
		}
		m, _ := f.Known.Cluster.Member(t.ReplicateFrom)
		t = m.Tags
	}
	return false
}

// SlotsToCopy are the logical slots that this member should have, and that the leader has.
func (f *Facts) SlotsToCopy() []election.WantedSlot {
	return slices.DeleteFunc(f.LogicalSlots(f.Self.Tags), func(w election.WantedSlot) bool { return !f.Known.Cluster.Status.HasSlot(w.Name) })
}

// TrySlots is SlotsToCopy for a standby that is about to start. What this start does not bring is no reason for another.
func (f *Facts) TrySlots() []election.WantedSlot {
	want := f.SlotsToCopy()
	f.SlotMemory.tried = nil
	for _, w := range want {
		f.SlotMemory.tried = append(f.SlotMemory.tried, w.Name)
	}
	return want
}

// lacksSlots says since when this standby lacks a logical slot that its next start may bring; zero: it lacks none.
func (f *Facts) lacksSlots(slots []election.Slot, now election.Instant) election.Instant {
	var missing []string
	for _, w := range f.SlotsToCopy() {
		if !hasSlot(slots, w.Name) {
			missing = append(missing, w.Name)
		}
	}
	f.SlotMemory.tried = slices.DeleteFunc(f.SlotMemory.tried, func(name string) bool { return !slices.Contains(missing, name) })
	switch {
	case len(missing) == len(f.SlotMemory.tried):
		return 0
	case f.Local.SlotsLackSince != 0:
		return f.Local.SlotsLackSince
	default:
		return now
	}
}
