package member

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

const (
	// maxCheckpoints limits the checkpoints before a switchover. The shutdown must write the pages that were modified
	// since the last one began, so another follows if that was more than slowCheckpoint ago.
	maxCheckpoints = 3
	slowCheckpoint = time.Second
	// lagPollInterval is the time between two measurements of the candidate's lag.
	lagPollInterval = 100 * time.Millisecond
	// maxLagFailures is the number of consecutive failed measurements at which the switchover is refused.
	maxLagFailures = 3
)

// prepareSwitchover does the work that would otherwise prolong the outage, while the primary still serves clients. The
// wait for the candidate comes last, because a checkpoint causes a burst of full-page writes.
func (sp *stopper) prepareSwitchover(ctx context.Context, v *election.View, candidate election.Member) error {
	if !election.WaitsForCandidate(v) {
		return sp.awaitCheckpoint(ctx)
	}
	for range maxCheckpoints {
		began := sp.rt.Now()
		if err := sp.awaitCheckpoint(ctx); err != nil {
			return err
		}
		if err := sp.awaitCandidate(ctx, v, candidate); err != nil {
			return err
		}
		if sp.rt.Now()-began <= slowCheckpoint {
			break
		}
	}
	return nil
}

// awaitCandidate waits until the candidate's replay lag is small, and returns an error if it does not shrink. The
// candidate unblocks its own replay (election.MustUnblockReplay).
func (sp *stopper) awaitCandidate(ctx context.Context, v *election.View, candidate election.Member) error {
	defer sp.jobs.setJobStep("")
	var catchUp election.CatchUp
	var replayed pgstate.LSN // zero until the wait has been logged
	for began := sp.rt.Now(); ; {
		s, err := sp.measureLag(ctx, v, candidate)
		if err != nil {
			return err
		}
		switch done, refusal := catchUp.Observe(s); {
		case refusal != "":
			return fmt.Errorf("candidate %s is not catching up: %s; check its replay with pghactl list, "+
				"reduce the write load, or choose another candidate", candidate.Name, refusal)
		case done && replayed == 0:
			return nil
		case done:
			sp.log.Info("switchover candidate has caught up", zap.String("candidate", candidate.Name),
				zap.Duration("took", sp.rt.Now()-began))
			return nil
		case replayed == 0:
			sp.log.Info("waiting for the switchover candidate to catch up", zap.String("candidate", candidate.Name),
				zap.Uint64("lag_bytes", s.Lag()))
		case s.Replayed > replayed:
			sp.reporter.JobAdvances(int64(s.Replayed - replayed))
		}
		replayed = s.Replayed
		sp.jobs.setJobStep(fmt.Sprintf("waiting for %s to replay %s of WAL; %s still accepts writes",
			candidate.Name, election.LagText(s.Lag()), sp.name))
		if !sp.rt.Sleep(ctx, lagPollInterval) {
			return ctx.Err()
		}
	}
}

// measureLag queries the positions of the local primary and the candidate. It does not use pg_stat_replication, because
// a standby that receives no WAL reports its replay position only every few seconds.
func (sp *stopper) measureLag(ctx context.Context, v *election.View, of election.Member) (election.LagSample, error) {
	for attempt := 1; ; attempt++ {
		s := election.LagSample{Began: sp.rt.Now()}
		err := sp.interrupted(v, election.JobHandOver)
		if err != nil {
			return s, err
		}
		s.Flushed, err = sp.server.FlushedLSN(ctx)
		if err == nil {
			s.Replayed, err = sp.peers.Replayed(ctx, of)
		}
		s.Ended = sp.rt.Now()
		if err == nil {
			return s, nil
		}
		if attempt == maxLagFailures || !sp.rt.Sleep(ctx, lagPollInterval) {
			return s, fmt.Errorf("could not measure the replay lag of %s: %w", of.Name, err)
		}
	}
}
