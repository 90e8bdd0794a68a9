package server

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// GivesFeedback reports whether hot_standby_feedback is required, because this standby or one that streams from it has
// logical slots. The primary would otherwise vacuum rows that they need (row H-116). The caller must hold the lock.
func (f *Facts) GivesFeedback() bool {
	return len(f.LogicalSlots(f.Self.Tags)) > 0 || slices.ContainsFunc(f.Known.Cluster.Members, func(
		m election.Member,
	) bool {
		return m.Tags.ReplicateFrom == f.Self.Name && len(f.LogicalSlots(m.Tags)) > 0
	})
}

// feedback is like GivesFeedback but acquires the lock.
func (f *Facts) feedback() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.GivesFeedback()
}

// copyProblems compares a standby's copies of the permanent logical slots with the leader's slots. The caller must hold
// the lock.
func (f *Facts) copyProblems(v *election.View) (out []problem.Problem) {
	c := &v.Store.Cluster
	if v.LeaderLease.Held() || v.Local.Role != pgstate.RoleStandby {
		return nil
	}
	for _, w := range f.LogicalSlots(v.Self.Tags) {
		var s pgstate.Slot
		if i := slices.IndexFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == w.Name }); i >= 0 {
			s = v.Local.Slots[i]
		}
		valid := s.Name != "" && !s.Physical && !s.Temporary && !s.Lost()
		if s.Lost() {
			if f.slots.invalidated == nil {
				f.slots.invalidated = map[string]string{}
			}
			f.slots.invalidated[w.Name] = invalidation(&s)
		} else if valid {
			delete(f.slots.invalidated, w.Name)
		}
		switch onLeader := c.Status.HasSlot(w.Name); {
		case valid && !onLeader && slices.Contains(c.Status.UnmanagedSlots, w.Name):
			out = append(out, problem.New(problem.LogicalSlotOnlyOnStandby,
				"this standby has a valid copy of logical replication slot %s, which the leader has lost", w.Name).
				WithRemedy("its consumer can continue after pghactl switchover --candidate %s", v.Self.Name))
		case !valid && onLeader && !slices.Contains(f.SlotMemory.Released, w.Name):
			out = append(out, slotNotReady(v, w, f.slots.invalidated[w.Name]))
		}
	}
	return out
}

// slotNotReady describes a missing copy of a slot. reason is empty unless PostgreSQL has invalidated the last copy.
func slotNotReady(v *election.View, w pgstate.WantedSlot, reason string) problem.Problem {
	p := problem.New(problem.LogicalSlotNotReady, "this standby has no copy of logical replication slot %s yet", w.Name)
	if reason != "" {
		p = problem.New(problem.LogicalSlotNotReady,
			"PostgreSQL has invalidated this standby's copy of logical replication slot %s (%s)", w.Name, reason)
	}
	switch {
	case w.Synced:
		return p.WithRemedy("PostgreSQL synchronizes the slot while its consumer reads; check the consumer")
	case v.Policy.Pause:
		return p.WithRemedy("the slot is copied from the leader after pghactl resume")
	}
	return p.WithRemedy("the agent restarts this standby to copy the leader's slot; the consumer is not affected")
}

// copy copies the leader's logical slots to a standby that is about to start. A failure does not prevent the start.
func (k *serverSlots) copy(ctx context.Context, v *election.View) {
	var want []pgstate.WantedSlot
	k.facts.With(func(f *Facts) { want = f.TrySlots() })
	leader, known := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	if len(want) == 0 || !known {
		return
	}
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	var copied []string
	if err == nil {
		// recorded first, so that none is mistaken for an unmanaged slot
		copied, err = k.pg.CopySlots(ctx, src, want, k.saveCreatedSlots)
	}
	if len(copied) > 0 {
		k.Log.Info("copied logical replication slots", zap.Strings("slots", copied), zap.String("from", leader.Name))
		k.facts.With(func(f *Facts) { f.slots.fresh = member.SlotNames{Names: copied, At: f.Clock()} })
	}
	if err != nil {
		k.SetProblems("logical slots", problem.New(problem.LogicalSlotCopyFailed,
			"could not copy logical replication slots from %s, so they would be missing after a promotion: %v",
			leader.Name, err).
			WithRemedy("fix the cause, then run pghactl restart"))
		return
	}
	k.SetProblems("logical slots")
}
