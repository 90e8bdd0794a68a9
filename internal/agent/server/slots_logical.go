package server

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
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

// The functions below keep logical consumers from receiving commits that a failover discards, and report those that may
// have.

// wantedStandbySlots returns the value of synchronized_standby_slots, or nil if the cluster needs none. Of the user's
// value it keeps the physical slots that belong to no member.
func wantedStandbySlots(v *election.View, user string) *string {
	policy := &v.Policy.Slots
	needed := policy.Synced || user != "" ||
		slices.ContainsFunc(policy.Permanent, func(w pgstate.WantedSlot) bool { return w.Logical() }) ||
		slices.ContainsFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Failover })
	if !needed || !v.Policy.UseSlots {
		return nil
	}
	exists := func(name string) bool {
		return slices.ContainsFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == name && s.Physical })
	}
	var names []string
	for _, m := range possibleLeaders(v) {
		// Older minor versions reject a slot that does not exist. The leader is about to create it, and must wait.
		if name := pgstate.SlotName(m); m != "" && (v.LeaderLease.Held() || !v.Local.SlotsKnown || exists(name)) {
			names = append(names, name)
		}
	}
	for name := range strings.SplitSeq(strings.ToLower(user), ",") {
		name = strings.Trim(name, ` "`)
		unknown := !v.Local.SlotsKnown && name != "" && name == pgstate.SlotName(name)
		if m, _ := v.Store.SlotUser(name); m == nil && (exists(name) || unknown) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return new(standbySlots(strings.Join(slices.Compact(names), ","), v.Self.Name))
}

// possibleLeaders returns the members that an automatic failover may promote. It includes the leader, for which the
// consumers of a promoted standby wait until that has its own synchronous set.
//
// A member leaves the result only through the consensus store, so the consumers of an isolated primary keep waiting.
func possibleLeaders(v *election.View) []string {
	c := &v.Store.Cluster
	if !member.Managed(v.Policy.Sync.Mode, c.Sync) {
		names := []string{v.Store.LastLeader}
		for i := range c.Members {
			m := &c.Members[i]
			direct := m.Upstream == "" || m.Upstream == v.Store.LastLeader
			if m.ReplicationState == "streaming" && direct && !m.Tags.NoFailover {
				names = append(names, m.Name)
			}
		}
		return names
	}
	names := append([]string{c.Sync.Leader}, c.Sync.Standbys...)
	if c.Sync.QuorumConfig != nil {
		for _, set := range c.Sync.QuorumConfig.Sets {
			names = append(names, set.Names()...)
		}
	}
	if v.LeaderLease.Held() { // the first set is applied before it is published
		names = append(names, v.Local.Sync.Setting.Names...)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == election.StrictPlaceholder })
}

// writtenStandbySlots records the user's value of synchronized_standby_slots and the result of wantedStandbySlots.
type writtenStandbySlots struct {
	user string
	list *string
}

// ReconcileStandbySlots has the configuration rewritten if synchronized_standby_slots is outdated.
func (s *Server) ReconcileStandbySlots(v *election.View) {
	written := s.standbySlots.Load()
	if rewriteDue := v.Local.ConfigRev == 0; rewriteDue || written == nil || !v.Local.SlotsKnown {
		return
	}
	want := wantedStandbySlots(v, written.user)
	outdated := (want == nil) != (written.list == nil) || want != nil && *want != *written.list
	if outdated && s.facts.lastObservation().HasFailoverSlots() {
		s.facts.With(func(f *Facts) { f.InvalidateConfig() })
		s.Changed()
	}
}

// consumerProblems reports the recent failovers that may have discarded commits which the consumer of an unprotected
// slot has received. The caller must hold the lock.
func (f *Facts) consumerProblems(v *election.View) (out []problem.Problem) {
	slots := v.UnprotectedSlots()
	if len(slots) == 0 || !v.LeaderLease.Held() {
		return nil
	}
	log := sync.OnceValue(func() history.Log { return history.Decode(f.Snapshot) })
	for _, end := range v.Store.Cluster.History {
		if at, err := time.Parse(time.RFC3339, end.Timestamp); err != nil || v.Wall.Sub(at) >= member.MissedFor {
			continue
		}
		change := roleChangeAt(log(), v, end)
		older := slices.DeleteFunc(slices.Clone(slots), func(name string) bool { return !change.HadSlot(name) })
		var cause string
		switch discarded, exact := change.Discarded(); {
		case len(older) == 0:
			continue
		case discarded > 0:
			cause = "discarded WAL of the former primary"
		case change.Lossless, exact, change.From == "", change.Cause == history.Restore:
			continue
		default:
			cause = "may have discarded WAL of " + change.From + ", which has not reported a complete count"
		}
		out = append(out, problem.New(problem.LogicalConsumerAhead,
			"the failover from timeline %d %s; the consumers of these logical slots may have received that WAL: %s",
			end.Timeline, cause, strings.Join(older, ", ")).
			WithRemedy("compare each consumer's data with the primary's, and resynchronize it if they differ"))
	}
	return out
}

// roleChangeAt returns the record that pghactl history shows for the end of a timeline. If none is stored yet, it
// returns what the view shows, in which From is empty unless the change made this member the leader.
func roleChangeAt(log history.Log, v *election.View, end election.TimelineRecord) history.RoleChange {
	id := history.SystemID(v)
	for _, r := range slices.Backward(log.RoleChanges) {
		if r.Ended(id, end.Timeline) {
			return r
		}
	}
	c, losses := &v.Store.Cluster, slices.Clone(log.Losses)
	r := history.RoleChange{
		Slots:    v.UnprotectedSlots(),
		Lossless: c.Release.Timeline == end.Timeline && c.Release.Checkpoint != 0,
		Lost:     slices.DeleteFunc(losses, func(l history.Loss) bool { return l.SystemID != id || l.Timeline != end.Timeline }),
	}
	if end.Timeline == c.History[len(c.History)-1].Timeline && end.NewLeader == v.Self.Name {
		r.From = v.Store.PreviousLeader
	}
	return r
}
