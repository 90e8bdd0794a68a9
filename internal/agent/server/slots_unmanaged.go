package server

import (
	"cmp"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// Unmanaged slots belong to subscribers or backup tools and are not listed in the configuration. The agent neither
// creates nor drops them, but reports their problems.
const (
	// slotFresh is how long a copied logical slot may be unsafe to decode from (row H-115): until the primary has
	// received the feedback, and the slot has advanced past rows that were vacuumed before that.
	slotFresh = time.Minute
)

// invalidation returns the reason for which PostgreSQL has invalidated a slot.
func invalidation(s *pgstate.Slot) string { return cmp.Or(s.Invalidation, "wal_removed") }

// expireFresh forgets copied slots once they are safe. The caller must hold the lock.
func (f *Facts) expireFresh(v *election.View) {
	if !v.LeaderLease.Held() && v.Now-f.slots.fresh.At >= slotFresh {
		f.slots.fresh.Names = nil
	}
}

// slotProblems returns the problems with slots that need an operator. Callers hold the lock.
func (f *Facts) slotProblems(leads bool, conflicts []string, now election.Instant) (out []problem.Problem) {
	if missing := f.MissingSlots(now); leads && len(missing) > 0 {
		out = append(out, problem.New(problem.SlotMissingAfterFailover,
			"the previous primary had replication slots that are missing here: %s", strings.Join(missing, ", ")).
			WithRemedy("if pghactl list shows a standby with a valid copy, switch over to it; otherwise recreate "+
				"the slots that are still needed and resynchronize their consumers").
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
	for _, name := range f.SlotMemory.Released {
		out = append(out, problem.New(problem.LogicalSlotCopyFailed,
			"logical replication slot %s is too far behind to be kept on this standby, so it would be missing after a promotion",
			name).WithRemedy("check its consumer; the slot is copied again when it has caught up"))
	}
	for _, s := range f.UnmanagedSlots() {
		switch {
		// it advances with the leader's slot, and is replaced if it is invalidated
		case !leads && f.Permanent(s.Name) && f.Known.Cluster.Status.HasSlot(s.Name):
		case s.Lost():
			remedy := "recreate the slot and resynchronize its consumer"
			if !s.Physical && f.Permanent(s.Name) {
				remedy = "if pghactl list shows a standby with a valid copy, switch over to it; otherwise drop the " +
					"slot on the leader and resynchronize its consumer"
			}
			out = append(out, problem.New(problem.SlotInvalidated,
				"PostgreSQL has invalidated replication slot %s (%s)", s.Name, invalidation(&s)).WithRemedy("%s", remedy))
		}
	}
	return out
}
