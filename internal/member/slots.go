package member

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// State about replication slots that outlasts one observation. The rules need it, because a logical slot that is
// recreated or advanced too far loses changes without an error.

// MissedFor is how long a leader reports unmanaged slots that it lacks. After that they are assumed to be unused.
const MissedFor = 24 * time.Hour

// SlotNames is a list of slot names and the time at which it was current.
type SlotNames struct {
	Names []string
	At    election.Instant
}

// SlotMemory is the slot state that is kept between observations.
type SlotMemory struct {
	// Missed lists the slots, except member slots, that the last leader published.
	Missed SlotNames
	status int64 // revision of the status key that they were read from
	// tried lists the logical slots that the last start should have copied but did not.
	tried []string
	// Released lists the logical slots whose copies were released. They are not copied again while their consumers need
	// WAL that this standby may have removed.
	Released   []string
	releasedAt election.Instant
	// invalid is true while this standby has an invalidated copy of a permanent slot. recopyAt is the earliest time of
	// the restart that replaces the last such copy.
	invalid  bool
	recopyAt election.Instant
}

// recopyDelay is the minimum time between the release of a logical slot and its next copy. The leader publishes only
// the confirmed position, so a new copy can retain as much WAL as the released one, and each copy costs a restart. It
// also separates the restarts for copies that PostgreSQL invalidates repeatedly.
const recopyDelay = 10 * time.Minute

// ObserveSlots completes an observation with the facts derived from its slots.
func (f *Facts) ObserveSlots(l *Observation, now election.Instant) {
	if l.Response == nil || l.Refused {
		return
	}
	if missed := &f.SlotMemory.Missed; f.Leadership.Held() { // a slot that is dropped later was dropped on purpose
		missed.Names = slices.DeleteFunc(missed.Names, func(name string) bool {
			return hasSlot(l.Response.Slots, name)
		})
	}
	published := &f.Known.Cluster.Status
	positions, _ := f.SlotPositions(l.Response.Slots, published.Optime)
	l.SlotsMoved = f.Leadership.Held() && !slices.Equal(positions, published.Slots)
	before, _ := f.SlotPositions(f.Local.Slots, published.Optime)
	sameName := func(x, y election.SlotPosition) bool { return x.Name == y.Name }
	if l.SlotsMoved && !slices.EqualFunc(positions, before, sameName) {
		f.Known.StatusAt = 0 // a slot was created or dropped; publish that immediately for a successor
	}
	f.SlotMemory.Released = slices.DeleteFunc(f.SlotMemory.Released, func(name string) bool {
		return !f.Permanent(name) || f.Leadership.Held() ||
			now-f.SlotMemory.releasedAt >= recopyDelay && slices.ContainsFunc(published.Slots,
				func(p election.SlotPosition) bool { return p.Name == name && p.LSN >= l.Response.RedoLSN })
	})
	if l.Response.Role == pgstate.RoleStandby {
		f.noteInvalidated(l.Response.Slots, now)
		l.SlotsMissingSince = f.lacksSlots(l.Response.Slots, now)
	}
}

// noteInvalidated schedules the replacement of a copy that has just been invalidated.
func (f *Facts) noteInvalidated(slots []pgstate.Slot, now election.Instant) {
	m := &f.SlotMemory
	invalid := slices.ContainsFunc(slots, func(s pgstate.Slot) bool {
		return !s.Physical && s.Lost() && f.Permanent(s.Name)
	})
	switch {
	case !invalid || m.invalid || now < m.recopyAt:
	case m.recopyAt == 0:
		m.recopyAt = now
	default:
		m.recopyAt = max(now, m.recopyAt+recopyDelay)
	}
	m.invalid = invalid
}

// noteReleased records the logical slots among those that are about to be released.
func (f *Facts) noteReleased(slots []pgstate.Slot, now election.Instant) {
	for _, s := range slots {
		if !s.Physical && !slices.Contains(f.SlotMemory.Released, s.Name) {
			f.SlotMemory.Released = append(f.SlotMemory.Released, s.Name)
			f.SlotMemory.releasedAt = now
		}
	}
}

// HasSlot reports whether the server had the slot at the last observation.
func (f *Facts) HasSlot(name string) bool { return hasSlot(f.Local.Slots, name) }

func hasSlot(slots []pgstate.Slot, name string) bool {
	return slices.ContainsFunc(slots, func(s pgstate.Slot) bool { return s.Name == name })
}

// Permanent reports whether the slot is configured as a permanent slot.
func (f *Facts) Permanent(name string) bool {
	return slices.ContainsFunc(f.Policy.Slots.Permanent, func(w pgstate.WantedSlot) bool { return w.Name == name })
}

// UnmanagedSlots returns the local slots that belong to no member, such as those of subscribers and backup tools.
func (f *Facts) UnmanagedSlots() (out []pgstate.Slot) {
	for _, s := range f.Local.Slots {
		if m, _ := f.Known.SlotUser(s.Name); m == nil && !s.Temporary {
			out = append(out, s)
		}
	}
	return out
}

// PublishSlots adds the leader's slots to its status: their positions, and the names that the next leader should have
// or report as missing.
func (f *Facts) PublishSlots(status *election.Status, now election.Instant) {
	status.Slots, status.RetainSlots = f.SlotPositions(f.Local.Slots, status.Optime)
	status.UnmanagedSlots = f.MissingSlots(now)
	for _, s := range f.UnmanagedSlots() {
		if !slices.ContainsFunc(f.Policy.Slots.Ignore, func(p election.SlotPattern) bool { return p.Matches(&s) }) {
			status.UnmanagedSlots = append(status.UnmanagedSlots, s.Name)
		}
	}
	slices.Sort(status.UnmanagedSlots)
}

// SlotPositions returns the positions of the leader itself and of its member slots, permanent slots and failover slots.
// names lists the member slots among them (rows D-64 and D-65). Standbys retain the WAL that these consumers would need
// after a failover. An invalidated logical slot is omitted, because it can be neither read nor copied.
func (f *Facts) SlotPositions(
	slots []pgstate.Slot, local pgstate.LSN,
) (positions []election.SlotPosition, names []string) {
	if !f.Policy.UseSlots {
		return nil, nil
	}
	add := func(name string, at pgstate.LSN, member bool) {
		positions = append(positions, election.SlotPosition{Name: name, LSN: at})
		if member && !f.Permanent(name) {
			names = append(names, name)
		}
	}
	self := pgstate.SlotName(f.Self.Name)
	add(self, local, true)
	for i := range slots {
		s := &slots[i]
		m, _ := f.Known.SlotUser(s.Name)
		member := m != nil && s.Physical
		usable := s.Position() != 0 && (s.Physical || !s.Lost())
		if usable && s.Name != self && (member || s.Failover || f.Permanent(s.Name)) {
			add(s.Name, s.Position(), member)
		}
	}
	slices.SortFunc(positions, func(x, y election.SlotPosition) int { return strings.Compare(x.Name, y.Name) })
	slices.Sort(names)
	return positions, names
}

// noteMissedSlots records the leader's slots for the case that this member succeeds it. A leader keeps reading them
// until it has published its own status, so that the list of missing slots survives an agent restart.
func (f *Facts) noteMissedSlots(now election.Instant) {
	st, missed := &f.Known.Cluster.Status, &f.SlotMemory.Missed
	back := &f.Known.Rollback
	rolledBack := back.At != 0 && st.ModRevision <= back.Revision
	if missed.At != 0 && (st.ModRevision == 0 || rolledBack) {
		return // the store has lost the status that this member remembers
	}
	newFromPredecessor := st.ModRevision < f.Leadership.Revision && st.ModRevision != f.SlotMemory.status
	if !f.Leadership.Held() || missed.At == 0 || newFromPredecessor {
		names := slices.Clone(st.UnmanagedSlots)
		for _, w := range f.Policy.Slots.Permanent { // a Patroni leader publishes only permanent slots
			if w.Logical() && st.HasSlot(w.Name) && !slices.Contains(names, w.Name) {
				names = append(names, w.Name)
			}
		}
		*missed, f.SlotMemory.status = SlotNames{names, now}, st.ModRevision
	}
}

// MissingSlots returns the slots that the previous leader had and this server lacks. A permanent physical slot is
// recreated immediately. A logical slot stays missing until an operator creates it.
func (f *Facts) MissingSlots(now election.Instant) []string {
	wanted, missed := f.Policy.Slots.Permanent, f.SlotMemory.Missed
	return slices.DeleteFunc(slices.Clone(missed.Names), func(name string) bool {
		i := slices.IndexFunc(wanted, func(w pgstate.WantedSlot) bool { return w.Name == name })
		expired := i < 0 && now-missed.At >= MissedFor
		physical := i >= 0 && !wanted[i].Logical()
		return f.HasSlot(name) || expired || physical
	})
}

// LogicalSlots returns the permanent logical slots that a member with these tags needs in order to become the leader
// (row H-114).
func (f *Facts) LogicalSlots(t election.Tags) (want []pgstate.WantedSlot) {
	enabled := f.Policy.UseSlots && f.Policy.Slots.Logical
	if t.NoFailover || f.belowArchive(t) || !enabled {
		return nil
	}
	for _, w := range f.Policy.Slots.Permanent {
		if w.Logical() {
			want = append(want, w)
		}
	}
	return want
}

// belowArchive reports whether a member, or one of its upstreams, never streams. The primary then receives no feedback
// about the needs of a logical slot on that member.
func (f *Facts) belowArchive(t election.Tags) bool {
	for range len(f.Known.Cluster.Members) + 1 { // bounded, because replicatefrom may form a cycle
		if t.NoStream {
			return true
		}
		m, _ := f.Known.Cluster.Member(t.ReplicateFrom)
		t = m.Tags
	}
	return false
}

// SlotsToCopy returns the logical slots that this member needs and the leader has.
func (f *Facts) SlotsToCopy() []pgstate.WantedSlot {
	return slices.DeleteFunc(
		f.LogicalSlots(f.Self.Tags),
		func(w pgstate.WantedSlot) bool {
			return !f.Known.Cluster.Status.HasSlot(w.Name) || slices.Contains(f.SlotMemory.Released, w.Name)
		},
	)
}

// TrySlots is SlotsToCopy for a standby that is about to start. A slot that this start fails to copy does not cause
// another restart, unless there was no promoted leader to copy it from.
func (f *Facts) TrySlots() []pgstate.WantedSlot {
	want := f.SlotsToCopy()
	f.SlotMemory.tried = nil
	if !f.leaderPromoted() {
		return want
	}
	for _, w := range want {
		f.SlotMemory.tried = append(f.SlotMemory.tried, w.Name)
	}
	return want
}

// leaderPromoted reports whether the leader runs in its final role. A promotion ends the sessions that copy slots.
func (f *Facts) leaderPromoted() bool {
	m, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name)
	return m.State == election.StateRunning && (m.Role == "primary" || m.Role == "standby_leader")
}

// lacksSlots returns since when this standby has lacked a logical slot that a restart could copy, or zero.
func (f *Facts) lacksSlots(slots []pgstate.Slot, now election.Instant) election.Instant {
	var missing []string
	for _, w := range f.SlotsToCopy() {
		if !hasSlot(slots, w.Name) {
			missing = append(missing, w.Name)
		}
	}
	f.SlotMemory.tried = slices.DeleteFunc(f.SlotMemory.tried, func(name string) bool {
		return !slices.Contains(missing, name)
	})
	switch {
	case len(missing) == len(f.SlotMemory.tried), !f.leaderPromoted(), now < f.SlotMemory.recopyAt:
		return 0
	case f.Local.SlotsMissingSince != 0:
		return f.Local.SlotsMissingSince
	default:
		return now
	}
}
