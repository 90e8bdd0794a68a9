package server

import (
	"context"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// This file supplies the archive with the WAL that this member has saved because the leader lacks it.

const (
	supplyInterval = 5 * time.Second
	// supplyPause follows a failure, so that a member whose command hangs leaves the others a turn.
	supplyPause = 20 * time.Second
	// refusalsToSkip is the number of failures, with progress of the leader's archiver between them, after which the
	// archive is presumed to have the files. It applies only without a restore_command.
	refusalsToSkip = 2
)

// supplierKey names the member that supplies WAL at the moment. Several members can have saved the same segment, and
// the tools do not expect two hosts to write it at once.
const supplierKey storekey.Key[supplyTurn] = "pgha/archive/supplier"

// supplyTurn is the value of supplierKey. Number distinguishes the turns of one member.
type supplyTurn struct {
	Member string `json:"member,omitempty"`
	Number uint64 `json:"number"`
}

// supplier is the state of supplyWork. Only one run uses it at a time.
type supplier struct {
	other      supplyTurn // the turn of another member, first seen at otherSince
	otherSince election.Instant
	notBefore  election.Instant
	refusals   int
	refusedAt  pgstate.LSN // the leader's archive position at the last failure that was counted
}

// take starts a turn unless another member's is in progress, and reports whether it did. No run outlasts
// archiveTimeout, so an older turn is that of an agent that has died.
func (p *supplier) take(turn *supplyTurn, v *election.View) bool {
	if *turn != p.other {
		p.other, p.otherSince = *turn, v.Now
	}
	_, present := v.Store.Cluster.Member(turn.Member)
	if present && turn.Member != v.Self.Name && v.Now-p.otherSince < archiveTimeout+supplyPause {
		return false
	}
	*turn = supplyTurn{v.Self.Name, turn.Number + 1}
	return true
}

// skips reports whether files that archive_command refuses are skipped now. archived is the leader's archive position.
func (p *supplier) skips(archived pgstate.LSN) bool {
	return p.refusals >= refusalsToSkip && archived > p.refusedAt
}

// record notes the result of a run.
func (p *supplier) record(failed bool, archived pgstate.LSN, now election.Instant) {
	if !failed {
		*p = supplier{}
		return
	}
	p.notBefore = now + supplyPause
	if archived > p.refusedAt {
		p.refusals, p.refusedAt = p.refusals+1, archived
	}
}

// supplyWork archives the saved WAL. It needs no running server, so it also works on a full volume.
func (s *Server) supplyWork(v *election.View) task.Work {
	const topic = "saved WAL"
	seen := *v
	restore := s.restoreCommand(v)
	p := &s.supplier
	if v.Local.Data != election.DataCluster || !v.Store.Seen {
		return nil
	}
	return func(ctx context.Context) error {
		s.SetProblems("outdated WAL", outdatedWAL(s.pg.Archive.Outdated())...)
		if len(s.pg.Archive.Saved()) == 0 {
			p.record(false, 0, 0)
			s.SetProblems(topic)
			return nil
		}
		if state, err := s.pg.Data.State(); state != datadir.Cluster || seen.Now < p.notBefore {
			return err
		}
		taken := false
		turn, err := supplierKey.Update(ctx, s.store, func(t *supplyTurn) { taken = p.take(t, &seen) })
		if err != nil || !taken {
			return err
		}
		result, err := s.pg.Archive.Supply(ctx, restore, restore == "" && p.skips(seen.Store.Cluster.Status.Unarchived))
		_, _ = supplierKey.Update(context.WithoutCancel(ctx), s.store, func(t *supplyTurn) { // or else it expires
			if *t == turn {
				t.Member = ""
			}
		})
		s.reportRefused(result)
		if ctx.Err() != nil && (result.Progress || s.serverRun.known().Job.Kind != election.JobNone) {
			return nil // the next run continues
		}
		p.record(err != nil, s.serverRun.known().Store.Cluster.Status.Unarchived, s.Clock())
		left := s.pg.Archive.Saved()
		if err == nil || len(left) == 0 {
			s.SetProblems(topic)
			return err
		}
		s.SetProblems(topic, problem.New(problem.ArchivingFailed,
			"could not archive the WAL in %s, which the leader lacks, so backups cannot be recovered beyond %s",
			filepath.Dir(left[0]), filepath.Base(left[0])).
			WithRemedy("fix archiving on this host, where the agent's log has the cause; pghactl backup drop-wal gives "+
				"the WAL up").
			WithField("waiting_files", float64(len(left))))
		return err
	}
}

// outdatedWAL returns a problem if there are saved files that no repair of archiving could supply.
func outdatedWAL(paths []string) []problem.Problem {
	if len(paths) == 0 {
		return nil
	}
	return []problem.Problem{problem.New(problem.ArchiveOutdatedWAL,
		"WAL from before a major upgrade or its revert was never archived, so the backups of that time may not be "+
			"recoverable beyond %s", filepath.Base(paths[0])).
		WithRemedy("delete %s when you no longer need those backups", filepath.Dir(paths[0]))}
}
