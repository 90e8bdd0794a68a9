package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// dataJobs runs the jobs that compare or replace the data: rewind, clone, restore and major upgrade.
type dataJobs struct {
	*shared
	deadline  *fencerDeadline
	leaderKey *leaderKeyWriter
	observer  *observer
	jobs      *jobRunner
	files     *configFiles
	voter     *voter
	stopper   *stopper
	starter   *starter
}

// confirmDestructive returns an error if the leader has changed since v, for example to this member. It is called right
// before data is overwritten, and reads the store directly because the watch may lag.
func (dj *dataJobs) confirmDestructive(ctx context.Context, v *election.View) error {
	if dj.facts.Leader().Held() && !v.LeaderLease.Held() {
		return errors.New("refusing to overwrite data: this member now holds the leader key")
	}
	ctx, cancel := dj.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	p, err := dj.store.Prove(ctx)
	if err != nil {
		return fmt.Errorf("refusing to overwrite data: could not determine the current leader: %w", err)
	}
	then := v.Store.Cluster.Leader.ModRevision
	now := dj.facts.Known.Cluster.Leader
	sameInStore := p.Present && p.Leader.ModRevision == then
	sameInSnapshot := now.Present && now.ModRevision == then
	if !sameInStore || !sameInSnapshot {
		return errLeaderChanged
	}
	return nil
}

// errLeaderChanged does not indicate a problem with the data.
var errLeaderChanged = fmt.Errorf("did not overwrite data, because the leader has changed: %w", ErrStore)

// ErrStore marks failures that are caused by a change in the store, not by the server or its data.
var ErrStore = errors.New("the cluster state in the consensus store has changed")

// compare compares the local timeline history with the leader's.
func (dj *dataJobs) compare(ctx context.Context, v *election.View, leader string) error {
	with, ok := v.Store.Cluster.Member(leader)
	if leader == pgstate.RemoteCluster {
		with, ok = election.Member{Name: leader, ConnURL: v.Policy.Remote.ConnURL}, true
	}
	if !ok {
		return fmt.Errorf("could not compare timeline histories: %s is not a member", leader)
	}
	ctx, cancel := dj.rt.WithTimeout(ctx, walEndTimeout+compareTimeout)
	defer cancel()
	started := dj.rt.Now()
	found, err := dj.server.Compare(ctx, v, with)
	if err != nil {
		return fmt.Errorf("could not compare the timeline history with %s: %w", leader, err)
	}
	if found.Verdict == election.DivergenceUnknown {
		return fmt.Errorf("could not compare the timeline history with %s: %s", leader, found.Why)
	}
	if leader == pgstate.RemoteCluster {
		dj.facts.Local.Remote = remoteResult(found, started, with.ConnURL)
		return nil
	}
	dj.observer.takeComparison(v, found)
	return nil
}

// remoteResult converts a comparison with the remote cluster to the form that the rules use.
func remoteResult(found Comparison, at election.Instant, of string) election.RemoteComparison {
	a := election.RemoteComparison{At: at, Of: of, Behind: found.Lacks, Detail: found.Why}
	if found.Verdict != election.DivergenceNone {
		a.Diverged = found.Verdict == election.DivergenceOtherSystem || found.LostBytes > 0 && !found.NoCommits
	}
	if a.Behind > 0 {
		a.Detail = fmt.Sprintf("the remote cluster lacks %d bytes of WAL", a.Behind)
	}
	return a
}

// compareTimeout bounds one comparison, after the end of the local WAL has been found.
const compareTimeout = 30 * time.Second

// rewind runs pg_rewind against the leader. A partly rewound data directory is never started.
func (dj *dataJobs) rewind(ctx context.Context, v *election.View, act election.Rewind) error {
	if err := dj.starter.revertPrograms(ctx, v); err != nil {
		return err
	}
	if err := dj.server.CanRewind(ctx, v, act); err != nil {
		return err
	}
	if err := dj.stopper.stop(ctx, dj.stopper.cleanStop()); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	if err := dj.prepareOverwrite(ctx, v); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	if err := dj.server.Rewind(ctx, v, act); err != nil {
		return fmt.Errorf("could not rewind: %w", err)
	}
	dj.facts.Local.Divergence = election.DivergenceNone
	dj.facts.Results = dj.facts.Results.Without(election.JobStart, election.JobCompare)
	return nil
}

// prepareOverwrite runs the steps between stopping the server and overwriting its data.
func (dj *dataJobs) prepareOverwrite(ctx context.Context, v *election.View) error {
	report := dj.server.ArchiveLeft(ctx, v)
	if err := dj.confirmDestructive(ctx, v); err != nil {
		return err
	}
	report()
	if err := dj.voter.voidVote(ctx, true); err != nil {
		return err
	}
	dj.jobs.setJobState(election.StateCreating)
	return nil
}

// clone replaces the data directory with a base backup of the source and starts the server.
func (dj *dataJobs) clone(ctx context.Context, v *election.View, act election.Clone) (err error) {
	commandID := uint64(0) // the reinit command that this clone serves; a later command gets its own clone
	i := slices.IndexFunc(v.Commands, func(c election.Command) bool { return c.Kind == election.CommandReinit })
	if i >= 0 {
		commandID = v.Commands[i].ID
	}
	defer func() {
		if commandID == 0 {
			return
		}
		outcome := ""
		if err != nil {
			outcome = err.Error()
			dj.reporter.Happened("reinit.failed", "could not reinitialize the member: "+outcome)
		}
		dj.jobs.finishCommand(commandID, outcome)
	}()
	if err := dj.starter.usePrograms(ctx, v); err != nil {
		return err
	}
	if act.Source == "" {
		return dj.restore(ctx, v, act)
	}
	if err := dj.server.CanClone(ctx, v, act); err != nil {
		return err
	}
	if err := dj.checkRemoteCaughtUp(ctx, v, act); err != nil {
		return err
	}
	dj.reporter.Reply(commandID, "") // the command is accepted
	dj.jobs.setJobState(election.StateCreating)
	if err := dj.stopper.stop(ctx, dj.stopper.unlessHung(ctx, v, dj.stopper.cleanStop())); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	if err := dj.prepareOverwrite(ctx, v); err != nil {
		return fmt.Errorf("could not clone: %w", err)
	}
	dj.facts.Upstream = Upstream{}
	if err := dj.server.Clone(ctx, v, act); err != nil {
		return err
	}
	dj.forgetReuse()
	dj.facts.Local.Divergence = election.DivergenceNone
	dj.facts.Local.DivergenceFor = v.Store.Cluster.Leader.ModRevision
	dj.facts.Results = dj.facts.Results.Without(election.JobStart, election.JobCompare, election.JobRewind)
	up := Upstream{Name: act.Source, ConnURL: act.ConnURL}
	if act.Upstream != "" {
		up = Upstream{Name: act.Upstream, ConnURL: act.UpstreamConnURL}
	} else if act.ConnURL == "" { // a standby cluster that has only the remote cluster's archive
		up = Upstream{}
	}
	cloned := *v
	cloned.Local.IncompleteAt, cloned.Results = 0, nil // they describe the previous data
	return dj.starter.startStandby(ctx, &cloned, up)
}

// checkRemoteCaughtUp refuses to clone a remote cluster that is a standby and has yet to receive some of the local WAL.
// A failed comparison does not prevent the clone, because the local data may be damaged.
func (dj *dataJobs) checkRemoteCaughtUp(ctx context.Context, v *election.View, act election.Clone) error {
	if act.Source != pgstate.RemoteCluster || act.ConnURL == "" {
		return nil
	}
	ctx, cancel := dj.rt.WithTimeout(ctx, compareTimeout)
	defer cancel()
	found, err := dj.server.Compare(ctx, v, election.Member{Name: act.Source, ConnURL: act.ConnURL})
	if err == nil && found.Lacks > 0 {
		return fmt.Errorf("the remote cluster lacks the last %d bytes of this member's WAL: "+
			"retry when it has caught up or has been promoted", found.Lacks)
	}
	return nil
}

// restore fills an empty data directory from a backup while there is no leader, and starts it as a standby without an
// upstream.
func (dj *dataJobs) restore(ctx context.Context, v *election.View, act election.Clone) error {
	if err := dj.voter.voidVote(ctx, true); err != nil {
		return fmt.Errorf("could not restore from a backup: %w", err)
	}
	dj.jobs.setJobState(election.StateCreating)
	if err := dj.server.Clone(ctx, v, act); err != nil {
		return err
	}
	dj.facts.ForgetResult(election.JobStart)
	return dj.starter.startStandby(ctx, v, Upstream{})
}
