package server

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// copySlotsTimeout includes the WAL that is copied with a slot.
const copySlotsTimeout = 10 * time.Second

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

// copy copies the leader's logical slots to a standby that is about to start. A failure does not prevent the start.
func (k *serverSlots) copy(ctx context.Context, v *election.View) {
	var want []election.WantedSlot
	k.facts.With(func(f *Facts) { want = f.TrySlots() })
	leader, known := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	if len(want) == 0 || !known {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, copySlotsTimeout)
	defer cancel()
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
