package server

import (
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// Unmanaged slots belong to subscribers or backup tools and are not listed in the configuration. The agent neither
// creates nor drops them, but reports their problems.
const (
	// inactiveSlotLimit is how many bytes of WAL an inactive slot may retain before it is reported.
	inactiveSlotLimit = 1 << 30
	// slotFresh is how long a copied logical slot may be unsafe to decode from (row H-115): until the primary has
	// received the feedback, and the slot has advanced past rows that were vacuumed before that.
	slotFresh = time.Minute
)

// expireFresh forgets copied slots once they are safe. The caller must hold the lock.
func (f *Facts) expireFresh(v *election.View) {
	if !v.LeaderLease.Held() && v.Now-f.slots.fresh.At >= slotFresh {
		f.slots.fresh.Names = nil
	}
}

// unused reports whether a slot is inactive and retains too much WAL. The caller must hold the lock.
func (f *Facts) unused(s *postgres.Slot) bool {
	return !s.Active && !s.Synced && s.RestartLSN != 0 && f.Local.LSN > s.RestartLSN+inactiveSlotLimit
}

// slotProblems returns the problems with slots that need an operator. Callers hold the lock.
func (f *Facts) slotProblems(leads bool, conflicts []string, now election.Instant) (out []problem.Problem) {
	if missing := f.MissingSlots(now); leads && len(missing) > 0 {
		out = append(out, problem.New(problem.SlotMissingAfterFailover,
			"the previous primary had replication slots that are missing here: %s", strings.Join(missing, ", ")).
			WithRemedy("if they are still needed, recreate them and resynchronize their consumers").
			WithField("slots", float64(len(missing))))
	}
	if names := f.slots.fresh.Names; leads && len(names) > 0 && now-f.slots.fresh.At < member.MissedFor {
		out = append(out, problem.New(problem.LogicalSlotUnsafe,
			"logical replication slots were copied less than a minute before the promotion, and may be incomplete: %s",
			strings.Join(names, ", ")).
			WithRemedy("if a consumer fails or misses changes, recreate its slot and resynchronize it").
			WithField("slots", float64(len(names))))
	}
	for _, name := range conflicts {
		out = append(out, problem.New(problem.SlotNameConflict,
			"slots: %s: an unmanaged replication slot of another type already has this name", name).
			WithRemedy("drop that slot, or configure another name"))
	}
	for _, s := range f.Local.Slots {
		if m, _ := f.Known.SlotUser(s.Name); leads && m != nil && f.unused(&s) {
			out = append(out, problem.New(problem.SlotInactive, "pg_wal grows for %s, which does not stream", m.Name).
				WithRemedy("run pghactl why %s; to free the space, which forces a new clone of %[1]s: "+
					"SELECT pg_drop_replication_slot('%s')", m.Name, s.Name).
				WithField("retained_bytes", float64(f.Local.LSN-s.RestartLSN)))
		}
	}
	for _, s := range f.UnmanagedSlots() {
		switch {
		case !leads && f.Permanent(s.Name) && f.Known.Cluster.Status.HasSlot(s.Name): // it advances with the leader's slot
		case s.WALStatus == "lost":
			out = append(out, problem.New(problem.SlotInvalidated,
				"replication slot %s has lost its WAL (max_slot_wal_keep_size)", s.Name).
				WithRemedy("recreate the slot and resynchronize its consumer"))
		case f.unused(&s):
			out = append(out, problem.New(problem.SlotInactive,
				"replication slot %s is inactive, and pg_wal grows for it", s.Name).
				WithRemedy("start its consumer, or drop it: SELECT pg_drop_replication_slot('%s')", s.Name).
				WithField("retained_bytes", float64(f.Local.LSN-s.RestartLSN)))
		}
	}
	return out
}
