package server

import (
	"context"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// election decides which slots are released to protect the WAL volume. This file measures the volume and reports the
// retained WAL.

const (
	// inactiveSlotLimit is how many bytes of WAL an inactive slot may retain before it is reported on any volume.
	inactiveSlotLimit = 1 << 30
	// retentionNotice is the fraction of its limit, as a divisor, from which a slot is reported.
	retentionNotice = 4
	// walSpaceInterval is how often the volume is measured while a slot retains WAL.
	walSpaceInterval = time.Second
	// walSpaceRun is how long one run of that task lasts.
	walSpaceRun = 30 * time.Second
	// walSpaceAge is how long a measurement is used.
	walSpaceAge = 10 * time.Second
)

// retainsWAL reports whether any slot retains WAL, or is about to because the leader's consumer is disconnected.
func retainsWAL(l *election.Local) bool {
	return slices.ContainsFunc(l.Slots, func(s pgstate.Slot) bool {
		idleOnPrimary := l.Role == pgstate.RolePrimary && !s.Active && s.RestartLSN != 0
		return l.Retained(&s) > 0 || idleOnPrimary
	})
}

// walSpaceWork measures the WAL volume while a slot retains WAL. It is a task so that a hung disk does not block the
// observer. A small volume can fill up within loop_wait, so a drop in free space triggers an observation.
func (s *Server) walSpaceWork(v *election.View) task.Work {
	// One measurement is also needed for the segment size, without which slots stop at the oldest unarchived segment.
	if !retainsWAL(&v.Local) && (v.Local.WALSpace.Segment != 0 || v.Store.Cluster.Status.Unarchived == 0) {
		return nil
	}
	return func(ctx context.Context) error {
		observed := int64(-1) // free bytes at the last triggered observation
		for range walSpaceRun / walSpaceInterval {
			space, free, err := s.pg.Data.WALSpace()
			if err != nil {
				return err
			}
			needed := false
			s.facts.With(func(f *Facts) {
				f.slots.space = space
				f.slots.spaceAt = f.Clock()
				f.slots.segment = space.Segment
				needed = retainsWAL(&f.Local)
			})
			if !needed {
				return nil
			}
			if observed < 0 || free < observed-observed/10 {
				observed = free
				s.checks.observeNow(ctx)
				s.Changed()
			}
			if !wait.Sleep(ctx, walSpaceInterval) {
				return nil
			}
		}
		return nil
	}
}

// atLeast formats a positive number of bytes, rounded down to a power of two. A summary with the exact number would be
// logged and published again after each observation.
func atLeast(bytes int64) string {
	n := int64(1) << (bits.Len64(uint64(bytes)) - 1)
	if n >= 1<<30 {
		return fmt.Sprintf("more than %d GB", n>>30)
	}
	return fmt.Sprintf("more than %d MB", n>>20)
}

// retentionProblems reports the slots that retain much WAL, in absolute terms or for their volume.
func retentionProblems(v *election.View) (out []problem.Problem) {
	l := &v.Local
	for i := range l.Slots {
		s := &l.Slots[i]
		retained := l.Retained(s)
		limit := l.RetentionLimit(s)
		expendable := v.Expendable(s)
		// The leader reports the slots that standbys only mirror.
		kept := v.LeaderLease.Held() || !expendable
		inactive := !s.Active && !s.Synced
		large := retained > inactiveSlotLimit && inactive && kept
		if !large && !l.RetainsMoreThan(s, limit/retentionNotice) {
			continue
		}
		var p problem.Problem
		switch m, _ := v.Store.SlotUser(s.Name); {
		case m != nil && !s.Active && m.XlogLocation >= l.Redo:
			continue // the member reads from another server, and its slot is about to be advanced
		case expendable && m != nil:
			p = problem.New(problem.MemberRetainsWAL, "pg_wal holds %s of WAL for member %s",
				atLeast(retained), m.Name).About("", m.Name).
				WithRemedy("run pghactl why %s; the WAL is released before the volume is full, and %[1]s may then "+
					"need a new clone", m.Name)
		case expendable:
			p = problem.New(problem.SlotRetainsWAL, "pg_wal holds %s of WAL for the copy of replication slot %s",
				atLeast(retained), s.Name).
				WithRemedy("check the slot's consumer; this copy is released before the volume is full")
		default:
			p = problem.New(problem.SlotRetainsWAL,
				"pg_wal holds %s of WAL for replication slot %s, which pgha never drops",
				atLeast(retained), s.Name).
				WithRemedy(
					"check its consumer, set max_slot_wal_keep_size, or drop it: SELECT pg_drop_replication_slot('%s')",
					s.Name,
				)
			if l.RetainsMoreThan(s, limit) {
				p = p.WithSeverity(problem.Critical)
			}
		}
		p = p.WithField("retained_bytes", float64(retained))
		if l.WALSpace.FullAt != 0 {
			p = p.WithField("free_bytes", float64(l.Headroom()))
		}
		out = append(out, p)
	}
	return out
}

// reportReleased reports the slots that were released.
func (k *serverSlots) reportReleased(names []string) {
	for _, name := range names {
		p := problem.New(problem.SlotReleased, "released the WAL of this standby's copy of replication slot %s, "+
			"because it would have filled the volume", name).
			WithRemedy("check the slot's consumer; it could not continue on this member after a failover")
		k.facts.With(func(f *Facts) {
			if m, _ := f.Known.SlotUser(name); m != nil {
				p = problem.New(problem.SlotReleased, "released the WAL held for member %s, because it would have "+
					"filled the volume", m.Name).
					WithRemedy("run pghactl why %s; it is cloned again automatically if it still needs that WAL",
						m.Name)
			}
		})
		k.ReportEvent("slot.released", p)
	}
}
