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
	// tried lists the logical slots that the last start should have copied but did not. unfit names the copies that
	// the next start replaces, and awaitedSince is since when a slot has been left to PostgreSQL or to its consumer.
	tried        []pgstate.WantedSlot
	unfit        []string
	awaitedSince election.Instant
	// Released lists the logical slots whose copies were released. They are not copied again while their consumers need
	// WAL that this standby may have removed.
	Released   []string
	releasedAt election.Instant
	// invalid is true while this standby has an invalidated copy of a logical slot. recopyAt is the earliest time of
	// the restart that replaces the last such copy.
	invalid  bool
	recopyAt election.Instant
}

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
	if f.Leadership.Held() && l.Response.Role == pgstate.RolePrimary {
		l.LogicalSlots = f.describeSlots(l.Response.Slots, max(l.Response.WriteLSN, l.LSN))
	}
	positions, _ := f.SlotPositions(l.Response.Slots, published.Optime)
	l.SlotsMoved = f.Leadership.Held() &&
		(!slices.Equal(positions, published.Slots) || !slices.Equal(l.LogicalSlots, published.LogicalSlots))
	before, _ := f.SlotPositions(f.Local.Slots, published.Optime)
	sameName := func(x, y election.SlotPosition) bool { return x.Name == y.Name }
	sameSlots := slices.EqualFunc(positions, before, sameName) && slices.Equal(l.LogicalSlots, f.Local.LogicalSlots)
	if l.SlotsMoved && !sameSlots {
		f.Known.StatusAt = 0 // a slot was created or dropped; publish that immediately for a successor
	}
	f.SlotMemory.Released = slices.DeleteFunc(f.SlotMemory.Released, func(name string) bool {
		return !f.Protects(name) || f.Leadership.Held() ||
			now-f.SlotMemory.releasedAt >= recopyDelay && slices.ContainsFunc(published.Slots,
				func(p election.SlotPosition) bool { return p.Name == name && p.LSN >= l.Response.RedoLSN })
	})
	if l.Response.Role == pgstate.RoleStandby {
		f.noteInvalidated(l.Response.Slots, now)
		l.SlotsMissingSince = f.lacksSlots(l, now)
	}
}

// describeSlots returns the descriptions of a primary's lasting logical slots. end is the end of its WAL. A slot counts
// as new if its properties have changed or it has moved back since the last observation, because it may have been
// dropped and created again in between.
func (f *Facts) describeSlots(slots []pgstate.Slot, end pgstate.LSN) (all []pgstate.LogicalSlot) {
	known, before := f.Known.Cluster.Status.LogicalSlots, []pgstate.Slot(nil)
	if f.Local.SlotsKnown && len(f.Local.LogicalSlots) > 0 {
		known, before = f.Local.LogicalSlots, f.Local.Slots
	}
	for i := range slots {
		s := &slots[i]
		if !f.Policy.UseSlots || !s.Lasting() || f.Policy.Slots.Ignores(s) {
			continue
		}
		movedBack := slices.ContainsFunc(before, func(b pgstate.Slot) bool {
			return b.Name == s.Name && b.ConfirmedLSN > s.ConfirmedLSN
		})
		d := s.Describe(end)
		if k := slices.IndexFunc(known, func(k pgstate.LogicalSlot) bool { return k.Describes(s) }); k >= 0 && !movedBack {
			d = known[k]
		}
		all = append(all, d)
	}
	return all
}

// HasSlot reports whether the server had the slot at the last observation.
func (f *Facts) HasSlot(name string) bool { return hasSlot(f.Local.Slots, name) }

func hasSlot(slots []pgstate.Slot, name string) bool {
	return slices.ContainsFunc(slots, func(s pgstate.Slot) bool { return s.Name == name })
}

// Permanent reports whether the slot is configured as a permanent slot.
func (f *Facts) Permanent(name string) bool { return f.Policy.Slots.Declares(name) }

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
	if !f.Local.SlotsKnown { // standbys would drop their copies of the slots that are not listed
		return
	}
	status.UnmanagedSlots, status.LogicalSlots = f.MissingSlots(now), f.Local.LogicalSlots
	for _, s := range f.UnmanagedSlots() {
		if !f.Policy.Slots.Ignores(&s) {
			status.UnmanagedSlots = append(status.UnmanagedSlots, s.Name)
		}
	}
	slices.Sort(status.UnmanagedSlots)
}

// SlotPositions returns the positions of the leader itself and of its member slots and the slots that standbys copy.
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
		kept := f.Policy.Slots.KeepAll && s.Lasting() && !f.Policy.Slots.Ignores(s)
		if usable && s.Name != self && (member || kept || s.Failover || f.Permanent(s.Name)) {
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
