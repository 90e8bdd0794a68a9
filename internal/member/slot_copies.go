package member

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// This file selects the logical slots that a standby copies when it starts, and decides when it needs a restart for
// that.

const (
	// recopyDelay is the minimum time between the release of a logical slot and its next copy. The leader publishes
	// only the confirmed position, so a new copy can retain as much WAL as the released one, and each copy costs a
	// restart. It also separates the restarts for copies that PostgreSQL invalidates repeatedly.
	recopyDelay = 10 * time.Minute
	// syncTimeout is how long a copy may become ready without a restart. PostgreSQL's synchronization completes the
	// first copy only after the consumer has passed one or two of the snapshot records that the primary writes every 15
	// seconds, and never without a consumer.
	syncTimeout = 45 * time.Second
)

// Protects reports whether standbys keep a copy of the named slot.
func (f *Facts) Protects(name string) bool {
	return f.Permanent(name) || slices.ContainsFunc(f.Policy.Slots.LogicalSlots(&f.Known.Cluster.Status),
		func(w pgstate.WantedSlot) bool { return w.Name == name })
}

// noteInvalidated schedules the replacement of a copy that has just been invalidated.
func (f *Facts) noteInvalidated(slots []pgstate.Slot, now election.Instant) {
	m := &f.SlotMemory
	invalid := slices.ContainsFunc(slots, func(s pgstate.Slot) bool {
		return !s.Physical && s.Lost() && f.Protects(s.Name)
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

// LogicalSlots returns the logical slots that a member with these tags needs in order to become the leader (row H-114).
func (f *Facts) LogicalSlots(t election.Tags) []pgstate.WantedSlot {
	enabled := f.Policy.UseSlots && f.Policy.Slots.Logical
	if t.NoFailover || f.belowArchive(t) || !enabled {
		return nil
	}
	return f.Policy.Slots.LogicalSlots(&f.Known.Cluster.Status)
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
	return slices.DeleteFunc(f.LogicalSlots(f.Self.Tags), func(w pgstate.WantedSlot) bool {
		return !f.Known.Cluster.Status.HasSlot(w.Name) || slices.Contains(f.SlotMemory.Released, w.Name)
	})
}

// TrySlots is SlotsToCopy for a standby that is about to start. A slot that this start fails to copy does not cause
// another restart, unless there was no promoted leader to copy it from.
func (f *Facts) TrySlots() []pgstate.WantedSlot {
	m, want := &f.SlotMemory, f.SlotsToCopy()
	for i := range want {
		want[i].Replace = slices.Contains(m.unfit, want[i].Name)
	}
	m.tried, m.unfit = nil, nil
	if f.leaderPromoted() {
		m.tried = slices.Clone(want)
	}
	return want
}

// leaderPromoted reports whether the leader runs in its final role. A promotion ends the sessions that copy slots.
func (f *Facts) leaderPromoted() bool {
	m, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name)
	return m.State == election.StateRunning && (m.Role == "primary" || m.Role == "standby_leader")
}

// lacksSlots returns since when this standby has been due to restart for a logical slot, or zero.
func (f *Facts) lacksSlots(l *Observation, now election.Instant) election.Instant {
	m := &f.SlotMemory
	tried := m.tried
	m.tried, m.unfit = nil, nil
	due, awaited := false, false
	for _, w := range f.SlotsToCopy() {
		state := election.StateOfCopy(&w, l.Response.Slots, l.LSN)
		if !needsCopy(&w, state, l) {
			continue
		}
		if state != election.CopyMissing {
			m.unfit = append(m.unfit, w.Name)
		}
		i := slices.IndexFunc(tried, func(t pgstate.WantedSlot) bool {
			return t.Name == w.Name && t.Source == w.Source && (t.Replace || state == election.CopyMissing)
		})
		switch {
		case i >= 0:
			m.tried = append(m.tried, tried[i])
		case !w.Permanent && !f.Policy.Slots.KeepAll: // the user has left the slot to PostgreSQL
		case state == election.CopyAhead, w.LeftToPostgres() && state != election.CopyOutdated:
			awaited = true
		default:
			due = true
		}
	}
	if !awaited {
		m.awaitedSince = 0
	} else if m.awaitedSince == 0 {
		m.awaitedSince = now
	}
	due = due || awaited && now-m.awaitedSince >= syncTimeout
	switch {
	case !due, !f.leaderPromoted(), now < m.recopyAt,
		election.SlotRestartObstacle(&f.Known.Cluster, &f.Policy, f.Self.Name) != "":
		return 0
	case f.Local.SlotsMissingSince != 0:
		return f.Local.SlotsMissingSince
	default:
		return now
	}
}

// needsCopy reports whether a new copy would help, and may replace what the standby has under that name. A useless
// copy is dropped first, unless it is marked as synchronized.
func needsCopy(w *pgstate.WantedSlot, state election.CopyState, l *Observation) bool {
	slots := l.Response.Slots
	i := slices.IndexFunc(slots, func(s pgstate.Slot) bool { return s.Name == w.Name })
	switch state {
	case election.CopyReady, election.CopyPending:
		return false
	case election.CopyMissing:
		return true
	case election.CopyInvalid, election.CopyOther:
		return slots[i].Synced || slots[i].Failover && !l.OwnsSlot(w.Name)
	default:
		return slots[i].Failover || l.OwnsSlot(w.Name)
	}
}
