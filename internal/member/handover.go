package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Timeouts of a handover. If one expires before the key is handed over, the server is restarted in place and no data is
// lost.
const (
	// shutdownTimeout is how long the shutdown for a manual failover may make no progress.
	shutdownTimeout = 30 * time.Second
	// syncChangeTimeout bounds the wait for a change of the synchronous set that was in progress when the handover
	// began.
	syncChangeTimeout = 2 * time.Second
)

// handOver performs a planned leader change (hazard 16 in docs/development/proofs.md). It runs a checkpoint, lets the
// candidate catch up, shuts down cleanly, waits until the candidate has received the shutdown checkpoint, and moves the
// key to the candidate's offered lease in one transaction. once pg_control reports a clean shutdown no process can
// write, so the archiver may still be running.
func (sp *stopper) handOver(ctx context.Context, v *election.View, act election.HandOver) (err error) {
	planned := v.Store.Cluster.Failover.IsSwitchover()
	target, ok := v.Store.Cluster.Member(act.Candidate)
	if !ok {
		return fmt.Errorf("could not hand over leadership: %s is no longer a member", act.Candidate)
	}
	err = sp.peers.Candidate(ctx, target, !planned)
	if err == nil && planned {
		err = sp.server.CouldFollow(ctx, v, target)
	}
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	hooks := sp.planHandOver(v, act)
	defer func() { hooks.end(err) }()
	plan := stopPlan{script: true, clean: shutdownTimeout}
	if planned {
		plan.clean = sp.server.StopTimeout()
		prepare := func(ctx context.Context) error { return sp.prepareSwitchover(ctx, v, target) }
		if err := hooks.around(ctx, prepare); err != nil {
			return fmt.Errorf("could not hand over leadership: %w", err)
		}
	} else {
		// The server may respond although its disk hangs, which can be the reason for the failover. A server that is
		// only busy keeps serving clients during the checkpoint.
		sp.checkpointFirst(ctx, FastTimeout/2)
	}
	if _, err := sp.server.Control(); err != nil { // the shutdown checkpoint could not be verified
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	v, act, err = sp.recheckHandOver(ctx, v, act)
	if err != nil {
		return fmt.Errorf("could not hand over leadership: %w", err)
	}
	start := sp.rt.Now()
	sp.jobs.setJobState(election.StateStopping)
	sp.reporter.Publish()
	plan.transfer = func(wait context.Context, c Control, end pgstate.LSN) error {
		stopped := sp.rt.Now() - start
		if err := sp.peers.CaughtUp(wait, target, end); err != nil {
			return err
		}
		caught := sp.rt.Now() - start
		txn, err := dcs.HandOverTo(v, act, c.Checkpoint, end, c.Timeline)
		if err == nil {
			err = sp.leaderKey.giveKey(ctx, v, txn)
		}
		if err != nil {
			return err
		}
		hooks.end(nil)
		sp.log.Info("leader key handed over", zap.String("to", act.Candidate), zap.Duration("shutdown", stopped),
			zap.Duration("caught_up", caught), zap.Duration("handed_over", sp.rt.Now()-start),
			zap.Stringer("checkpoint_end", end))
		return nil
	}
	if err := sp.stop(ctx, plan); err != nil {
		return fmt.Errorf("could not complete the handover: %w", err)
	}
	return nil
}

// awaitSuccessor waits until any standby that may lead has the WAL up to end. It fails once the server has exited,
// because no standby can receive more then.
func (sp *stopper) awaitSuccessor(ctx context.Context, v *election.View, end pgstate.LSN) error {
	found := sp.rt.NewSignal()
	for _, standby := range election.Successors(v) {
		defer sp.rt.Go(func(ctx context.Context) {
			for sp.peers.CaughtUp(ctx, standby, end) != nil {
				if !sp.rt.Sleep(ctx, retryPause) {
					return
				}
			}
			found.Raise()
		})()
	}
	for !found.Wait(ctx, interruptInterval) {
		if ctx.Err() != nil || sp.Fencer.IsDown() {
			return errors.New("no standby has confirmed the shutdown checkpoint")
		}
	}
	return nil
}

// releaseAtCheckpoint releases the leader key of a server that has written its shutdown checkpoint.
func (sp *stopper) releaseAtCheckpoint(ctx context.Context, v *election.View, c Control, end pgstate.LSN) error {
	status := dcs.WithOptime(v.Store.Cluster.Status, c.Checkpoint)
	rec := election.Release{Name: sp.name, Checkpoint: end, Timeline: c.Timeline, Reason: election.ReleaseServerStopped}
	leadership := sp.facts.Leader()
	ctx, cancel := sp.rt.WithTimeout(ctx, sp.lease.releaseTimeout(leadership))
	defer cancel()
	if err := sp.leaderKey.giveKey(ctx, v, dcs.ReleaseLeader(v.LeaderLease.Revision, rec, &status)); err != nil {
		return err
	}
	sp.log.Info("leader key released", zap.Stringer("checkpoint_end", end))
	return nil
}

// recheckHandOver validates the handover again right before the shutdown, because the checkpoint may have taken long.
// It waits for a change of the synchronous set that is in progress, and returns the View and action to use.
func (sp *stopper) recheckHandOver(
	ctx context.Context,
	before *election.View,
	act election.HandOver,
) (*election.View, election.HandOver, error) {
	wctx, cancel := sp.rt.WithTimeout(ctx, syncChangeTimeout)
	defer cancel()
	for {
		now := sp.now()
		next, err := handOverNow(before, now, act)
		switch {
		case err == nil && !sp.steps.writeSync.busy &&
			!sp.steps.written(&sp.steps.writeSync, "", now.Store.Cluster.Revision):
			target, _ := now.Store.Cluster.Member(act.Candidate)
			return now, next, sp.peers.Candidate(ctx, target, !now.Store.Cluster.Failover.IsSwitchover())
		case err != nil && !errors.Is(err, errTransient):
			return now, next, err
		}
		if !sp.rt.Sleep(wctx, PollInterval) {
			return now, next, cmp.Or(err, errors.New("a change of the synchronous standbys is in progress"))
		}
	}
}

// errTransient is wrapped by a refusal that may no longer apply a moment later.
var errTransient = errors.New("the synchronous standbys have changed")

// handOverNow updates a handover for a View that is newer than the one it was decided on. The key is handed over
// together with the synchronous set, which may have changed.
func handOverNow(before, now *election.View, act election.HandOver) (election.HandOver, error) {
	was, is := &before.Store.Cluster, &now.Store.Cluster
	offer, _ := is.Offer(act.Candidate)
	switch {
	case is.Failover.ModRevision != was.Failover.ModRevision:
		return act, errors.New("the request was changed or cancelled")
	case act.OfferRevision != 0 && offer.ModRevision != act.OfferRevision:
		return act, fmt.Errorf("%s has withdrawn or replaced its offer to become the leader", act.Candidate)
	case now.LeaderLease.Revision != before.LeaderLease.Revision ||
		is.LeaderEpoch.ModRevision != was.LeaderEpoch.ModRevision:
		return act, errors.New("the leader key has changed")
	case is.Sync.ModRevision == was.Sync.ModRevision:
		return act, nil
	}
	next, why := election.HandOverAgain(now, act)
	if why != "" {
		return act, fmt.Errorf("%w: %s", errTransient, why)
	}
	return next, nil
}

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

// remoteTimeout is how long an unresponsive remote cluster is retried. No server accepts writes during that time.
const remoteTimeout = 5 * time.Second

// stepDown stops the primary of a cluster that is being converted to a standby cluster. It fails if the remote cluster
// cannot be followed, or is a standby that lacks local WAL. The files then still describe a primary, and the rules
// start it again. If the remote cluster has no address, the archive takes its place.
func (sp *stopper) stepDown(ctx context.Context, v *election.View, act election.StepDown) error {
	if !sp.Fencer.IsDown() { // otherwise the previous agent process has stopped it
		if err := sp.couldStepDown(ctx, v, act.To); err != nil {
			return err
		}
		if err := sp.awaitCheckpoint(ctx); err != nil {
			return err
		}
		start := sp.rt.Now()
		if err := sp.stop(ctx, sp.cleanStop()); err != nil {
			return err
		}
		sp.log.Info("stopped PostgreSQL in order to follow the remote cluster",
			zap.Duration("shutdown", sp.rt.Now()-start))
	}
	if c, err := sp.server.Control(); err != nil || !c.ShutDown {
		return errors.Join(errUncleanExit, err)
	}
	if act.To.ConnURL == "" {
		return sp.leaveToArchive(ctx)
	}
	wctx, cancel := sp.rt.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	for {
		found, err := sp.compareRemote(wctx, v, act.To)
		switch {
		case err == nil && found.Lacks > 0:
			return fmt.Errorf("the remote cluster lacks the last %d bytes of WAL", found.Lacks)
		case err == nil:
			return nil
		case found.Verdict != election.DivergenceUnknown || !sp.rt.Sleep(wctx, PollInterval*20):
			return err
		}
	}
}

// couldStepDown runs the checks that are possible while the primary is running.
func (sp *stopper) couldStepDown(ctx context.Context, v *election.View, to election.Source) error {
	if to.ConnURL == "" {
		ctx, cancel := sp.rt.WithTimeout(ctx, compareTimeout)
		defer cancel()
		return sp.server.CanArchive(ctx)
	}
	found, err := sp.compareRemote(ctx, v, to)
	if err == nil && found.Lacks > v.Policy.MaximumLag {
		err = fmt.Errorf("the remote cluster is %d bytes behind, more than maximum_lag_on_failover (%d)", found.Lacks,
			v.Policy.MaximumLag)
	}
	return err
}

// leaveToArchive archives all WAL of a primary that has shut down.
//
// PostgreSQL starts a new segment for the shutdown checkpoint and archives the earlier ones, which contain all commits.
// The other cluster also needs the new segment, or it would be promoted before the end of the local WAL and could not
// be followed. However, a primary that resumed would fill that segment and find its name already taken in the archive.
// ArchiveAll therefore first makes the server a standby, which can write again only on a new timeline. Before that step
// the server may still resume as the primary.
func (sp *stopper) leaveToArchive(ctx context.Context) error {
	archive := func(last bool) error {
		ctx, cancel := sp.rt.WithTimeout(ctx, FastTimeout)
		defer cancel()
		return sp.server.ArchiveAll(ctx, last)
	}
	if err := archive(false); err != nil {
		return err
	}
	return archive(true)
}

// compareRemote compares the local history with that of the remote cluster. It returns an error if that cluster cannot
// be followed or did not respond. If it has diverged as a primary, this server follows it with pg_rewind after becoming
// a standby (rule remote.diverged).
func (sp *stopper) compareRemote(ctx context.Context, v *election.View, remote election.Source) (Comparison, error) {
	ctx, cancel := sp.rt.WithTimeout(ctx, compareTimeout)
	defer cancel()
	found, err := sp.server.Compare(ctx, v, election.Member{Name: remote.Name, ConnURL: remote.ConnURL})
	switch {
	case err != nil || found.Verdict == election.DivergenceNone:
		return found, err
	case found.Verdict == election.DivergenceRewind && v.Policy.UseRewind:
		return found, sp.server.CanRewind(ctx, v, election.Rewind{Source: remote.Name, ConnURL: remote.ConnURL})
	}
	return found, errors.New(found.Why)
}
