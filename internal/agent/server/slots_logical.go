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
)

// The functions below keep logical consumers from receiving commits that a failover discards, and report those that may
// have.

// wantedStandbySlots returns the value of synchronized_standby_slots, or nil if the cluster needs none. Of the user's
// value it keeps the physical slots that belong to no member.
func wantedStandbySlots(v *election.View, user string) *string {
	policy := &v.Policy.Slots
	needed := policy.Synced && !policy.KeepAll || user != "" ||
		slices.ContainsFunc(policy.Permanent, func(w pgstate.WantedSlot) bool { return w.Logical() }) ||
		slices.ContainsFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Failover }) ||
		slices.ContainsFunc(v.Store.Cluster.Status.LogicalSlots, func(d pgstate.LogicalSlot) bool { return d.Failover })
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

// writtenStandbySlots records the user's value of synchronized_standby_slots, the result of wantedStandbySlots, and the
// settings for a standby's copies.
type writtenStandbySlots struct {
	user   string
	list   *string
	copies copySettings
}

// ReconcileStandbySlots has the configuration rewritten if a setting for logical slots is outdated.
func (s *Server) ReconcileStandbySlots(v *election.View) {
	written := s.standbySlots.Load()
	if rewriteDue := v.Local.ConfigRev == 0; rewriteDue || written == nil || !v.Local.SlotsKnown {
		return
	}
	want := wantedStandbySlots(v, written.user)
	outdated := (want == nil) != (written.list == nil) || want != nil && *want != *written.list
	copiesOutdated := v.Local.Role == pgstate.RoleStandby && !v.LeaderLease.Held() && s.facts.copySettings() != written.copies
	if copiesOutdated || outdated && s.facts.lastObservation().HasFailoverSlots() {
		s.facts.With(func(f *Facts) { f.InvalidateConfig() })
		s.Changed()
	}
}

// skipWALTimeout limits how long skipDiscardedWAL delays the end of a promotion.
const skipWALTimeout = time.Second

// skipDiscardedWAL runs right after a promotion. A consumer that has received WAL which the failover discarded resumes
// at a position in that WAL, and would skip the new timeline's commits up to there. So those positions are left unused.
func (s *Server) skipDiscardedWAL(ctx context.Context) {
	v := s.serverRun.known()
	c := &v.Store.Cluster
	handedOver := c.Release.Checkpoint != 0 && c.Release.Timeline == c.LeaderEpoch.ParentTimeline &&
		c.LeaderEpoch.LSN >= c.Release.Checkpoint
	if handedOver || len(v.UnprotectedSlots()) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, skipWALTimeout)
	defer cancel()
	if err := s.pg.Slots.SkipWAL(ctx); err != nil {
		s.Log.Warn("a logical consumer that received discarded commits may skip new ones", zap.Error(err))
	}
}

// recordDelay is how long after a promotion the record of the role change may still be missing.
const recordDelay = 10 * time.Second

// consumerProblems reports the recent failovers that may have discarded commits which the consumer of an unprotected
// slot has received. The caller must hold the lock.
func (f *Facts) consumerProblems(v *election.View) (out []problem.Problem) {
	slots := v.UnprotectedSlots()
	if len(slots) == 0 || !v.LeaderLease.Held() {
		return nil
	}
	log := sync.OnceValue(func() history.Log { return history.Decode(f.Snapshot) })
	for _, end := range v.Store.Cluster.History {
		at, err := time.Parse(time.RFC3339, end.Timestamp)
		if err != nil || v.Wall.Sub(at) >= member.MissedFor {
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
		case change.Lossless, exact, change.From == "", change.Cause == history.Restore, change.Cause == history.Switchover:
			continue
		case change.To == "" && v.Wall.Sub(at).Abs() < recordDelay:
			continue // Patroni leaves no proof of a switchover, so only the record shows one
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

// forgetAcknowledgedSlots forgets the missing slots if an operator has given them up in this leader epoch. The leader
// then no longer publishes them, so its successors do not report them either. The caller must hold the lock.
func (f *Facts) forgetAcknowledgedSlots(v *election.View) {
	epoch := &v.Store.Cluster.LeaderEpoch
	// Until the snapshot shows this leader's epoch, an acknowledgment belongs to the slots of an earlier one.
	current := v.LeaderLease.Held() && epoch.Holder == v.Self.Name && v.Store.Revision >= v.LeaderLease.Revision
	if current && epoch.Epoch != 0 && len(f.MissingSlots(v.Now)) > 0 &&
		history.Decode(f.Snapshot).SlotLossAcknowledged == epoch.Epoch {
		f.SlotMemory.Missed.Names = nil
	}
}
