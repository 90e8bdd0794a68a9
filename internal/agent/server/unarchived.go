package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// This file keeps the unarchived WAL of a member that is not the primary. election/unarchived.go has the rules.

// statusWait limits the wait for a new leader to publish which WAL it archives.
const statusWait = 15 * time.Second

// owedTo selects the WAL that the leader does not archive. slot is the position of the archive slot, or zero.
func owedTo(c *election.Cluster, slot pgstate.LSN) postgres.Owed {
	if c.Status.Unarchived == 0 || !c.StatusIsCurrent() {
		return postgres.Owed{Before: postgres.AllWAL}
	}
	return postgres.Owed{From: slot, Before: c.Status.Inherited}
}

// saveOwed saves the selected WAL as far as it is in the leader's history.
func (s *serverData) saveOwed(ctx context.Context, v *election.View, o postgres.Owed) error {
	names, err := s.pg.Archive.Owes(o)
	leader, known := referenceSource(v)
	if err != nil || len(names) == 0 {
		return err
	}
	if !known {
		return errors.New("the leader has no member key")
	}
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	d, err := s.against.Divergence(ctx, src)
	if err == nil && d.Verdict == postgres.VerdictUnknown {
		err = fmt.Errorf("could not compare WAL with the leader: %s", d.Why)
	}
	if err != nil {
		return err
	}
	_, needed := s.pg.Slots.StoredPositions(v.ArchiveSlotName())
	if err := s.pg.Archive.SaveOwed(ctx, o, d, needed); err != nil {
		return saveError{err}
	}
	return nil
}

// saveError is a failure to save WAL that was found to be worth saving.
type saveError struct{ error }

func (e saveError) Unwrap() error { return e.error }

// SaveUnarchived saves the WAL of this stopped server that the archive and the leader may lack, because the next step
// removes it. The work is canceled if the leader changes or the agent stops.
func (s *serverData) SaveUnarchived(ctx context.Context, v *election.View) error {
	slot, _ := s.pg.Slots.StoredPositions(v.ArchiveSlotName())
	queued, _ := s.pg.Archive.Unarchived() // data that cannot be read has no WAL to offer
	if _, known := referenceSource(v); !known || slot == 0 && len(queued) == 0 {
		return nil
	}
	ctx, done := s.steps.WhileSameLeader(ctx, v, archiveTimeout)
	defer done()
	if len(queued) > 0 && steppedDownForRestore(v) && s.archiveDiscarded(ctx) {
		return nil
	}
	patience, cancel := context.WithTimeout(ctx, statusWait)
	defer cancel()
	for !v.Policy.StandbyCluster && !s.known().Store.Cluster.StatusIsCurrent() {
		if !wait.Sleep(patience, 10*member.PollInterval) {
			break
		}
	}
	err := s.saveOwed(ctx, v, owedTo(&s.known().Store.Cluster, slot))
	if _, worthSaving := errors.AsType[saveError](err); worthSaving {
		return classified{election.ClassEnv, errhint.With(err,
			"free disk space or fix archiving; pghactl backup drop-wal gives the WAL up")}
	}
	if err != nil && ctx.Err() == nil && !postgres.Unreachable(err) { // damaged data must not prevent its clone
		s.Log.Warn("could not check for unarchived WAL", zap.Error(err))
		return nil
	}
	return err
}

// placeArchiveSlot makes a server that is about to start as a standby retain its unarchived WAL. A former primary and a
// rewound member have no archive slot, and their first restartpoint would remove that WAL. A failure does not prevent
// the start.
func (s *Server) placeArchiveSlot(ctx context.Context, v *election.View) {
	if !v.UsesArchiveSlot() || v.Local.Restore.ID != 0 {
		return
	}
	c, name := &v.Store.Cluster, v.ArchiveSlotName()
	stored, _ := s.pg.Slots.StoredPositions(name)
	at := c.Status.Unarchived
	for _, other := range []pgstate.LSN{stored, s.pg.Archive.OldestReady()} {
		at = min(at, cmp.Or(other, at))
	}
	// Otherwise the slot would retain all the WAL that a standby that is far behind is about to replay.
	if !c.Status.Covers(at) && c.StatusIsCurrent() && !v.LeaderLease.Held() && c.Leader.Present {
		ctx, done := s.serverData.steps.WhileSameLeader(ctx, v, archiveTimeout)
		defer done()
		if err := s.saveOwed(ctx, v, owedTo(c, at)); err != nil {
			s.Log.Warn("could not save unarchived WAL before the start; it stays in pg_wal", zap.Error(err))
		} else {
			at = c.Status.Inherited
		}
	}
	if at == stored {
		return
	}
	// The limit was validated with the configuration.
	limit, _ := strconv.Atoi(s.facts.CurrentSettings().Effective.Parameters["max_replication_slots"])
	if err := s.pg.Slots.Place(name, at, limit); err != nil {
		s.Log.Warn("could not retain unarchived WAL on this standby", zap.Error(err))
	}
}

// owedWork saves the WAL of a running standby that the leader lacks, and then lets the archive slot follow the leader.
func (s *Server) owedWork(v *election.View) task.Work {
	c := &v.Store.Cluster
	follows := c.Leader.Present && !v.LeaderLease.Held() && c.StatusIsCurrent()
	if !follows || v.Policy.StandbyCluster || v.Local.Restore.ID != 0 || !v.Local.SlotsKnown {
		return nil
	}
	seen, slot := *v, v.ArchiveSlotPosition()
	owed := owedTo(c, slot)
	stuck := owed.From != 0 && owed.From < owed.Before
	if stuck {
		owed.Before = min(owed.Before, s.facts.lastObservation().ReplayLSN) // a slot cannot advance further
	}
	if stuck && owed.Before <= slot || !stuck && !v.Local.Streaming {
		return nil
	}
	return func(ctx context.Context) error {
		if !stuck {
			if left, err := s.pg.Archive.HasLeftovers(ctx); err != nil || !left {
				return err
			}
		}
		if err := s.saveOwed(ctx, &seen, owed); err != nil {
			return err
		}
		if !stuck {
			return s.pg.Archive.ForgetLeftovers(func() bool { return !s.serverRun.known().LeaderLease.Held() })
		}
		to := pgstate.WantedSlot{Name: seen.ArchiveSlotName(), Reached: owed.Before}
		_, err := s.pg.Slots.SetSlots(ctx, pgstate.SlotChanges{Advance: []pgstate.WantedSlot{to}})
		return err
	}
}
