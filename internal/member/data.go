package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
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
	a.Diverged = found.Verdict == election.DivergenceOtherSystem || found.MayLackCommits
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
	if err := dj.server.SaveUnarchived(ctx, v); err != nil {
		return err
	}
	if err := dj.confirmDestructive(ctx, v); err != nil {
		return err
	}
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
		if dj.jobs.commandIndex(commandID) < 0 {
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
	if err := dj.jobs.startCommand(commandID); err != nil {
		return err
	}
	dj.reporter.Reply(commandID, "") // its requester does not wait for the clone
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

// NewComparison converts the result of comparing two timeline histories to the form that the rules use.
func NewComparison(d postgres.Divergence) Comparison {
	verdict := map[postgres.Verdict]election.Divergence{
		postgres.VerdictStreamable:      election.DivergenceNone,
		postgres.VerdictNeedsRewind:     election.DivergenceRewind,
		postgres.VerdictNeedsClone:      election.DivergenceClone,
		postgres.VerdictDifferentSystem: election.DivergenceOtherSystem,
	}[d.Verdict]
	found := Comparison{Why: describeLoss(d), LostBytes: uint64(max(0, d.LostBytes)), Verdict: verdict}
	found.MayLackCommits = (d.LostBytes > 0 || d.Proven == pgstate.No) && (d.LostTransactions != 0 || d.LostAtLeast)
	if found.Verdict == election.DivergenceNone && d.LocalTimeline == d.SourceTimeline && d.LocalLSN > d.SourceLSN {
		found.Lacks = uint64(d.LocalLSN - d.SourceLSN)
	}
	if d.IncompleteAt != 0 {
		found.Verdict = election.DivergenceIncomplete
		found.IncompleteAt = d.IncompleteAt
	}
	return found
}

func describeLoss(d postgres.Divergence) string {
	s := d.Why
	if d.LostBytes > 0 {
		s += fmt.Sprintf("; %d bytes of WAL beyond the fork at %s", d.LostBytes, d.ForkLSN)
	}
	if d.LostTransactions >= 0 && d.LostBytes > 0 {
		at := ""
		if d.LostAtLeast {
			at = "at least "
		}
		s += fmt.Sprintf(", %s%d transactions", at, d.LostTransactions)
	}
	return s
}

// errAwaitsPromotion means that a standby can follow the source as soon as that has been promoted.
var errAwaitsPromotion = errors.New("the source is not promoted yet, and its WAL may end in an incomplete record")

// MayFollow returns an error if a running standby must not follow source, given the comparison d of their histories.
// The returned Comparison is empty unless the standby has to be repaired.
func MayFollow(v *election.View, source string, d postgres.Divergence) (Comparison, error) {
	switch {
	case election.TooEarlyToFollow(*v, source, d.SourceInRecovery, d.LocalLSN, d.SourceLSN, d.MayEndInRecord):
		if d.LocalLSN <= d.SourceLSN {
			return Comparison{}, errAwaitsPromotion
		}
		return Comparison{}, fmt.Errorf(
			"the source is not promoted yet, and this server is %d bytes of WAL ahead of it",
			d.LocalLSN-d.SourceLSN,
		)
	case d.Verdict == postgres.VerdictStreamable && d.IncompleteAt == 0:
		return Comparison{}, nil
	case source != v.Store.Cluster.Leader.Name && source != pgstate.RemoteCluster:
		return Comparison{}, errors.New(d.Why) // never discard WAL in favor of a member that is not the leader
	}
	return NewComparison(d), errors.New(d.Why)
}

// Restorer performs the local steps of a point-in-time recovery. While it has a record, Server.Configure must give a
// standby the recovery target.
type Restorer interface {
	// RestoreState returns the restore record, without Paused. It is called with the lock held.
	RestoreState() election.LocalRestore
	// CanRestore checks the preconditions before the server is stopped or any data is modified.
	CanRestore(ctx context.Context, v *election.View) error
	// BeginRestore durably writes the record for r.
	BeginRestore(r election.Restore) error
	// PrepareData makes the data directory ready to start, by copying the backup if that remains to be done or if
	// damaged is true. The server must be down.
	PrepareData(ctx context.Context, damaged bool) error
	// AwaitTarget waits until the started server has paused at the target, or must be restarted in order to get there.
	// clean selects a fast shutdown instead of an immediate one.
	AwaitTarget(ctx context.Context) (restart, clean bool, err error)
	// EndRestore removes the record.
	EndRestore() error
}

// restoreToTarget performs the remaining steps of a restore. The record shows which ones are done, so the job may be
// interrupted anywhere.
func (dj *dataJobs) restoreToTarget(ctx context.Context, v *election.View) error {
	r := v.Store.Cluster.Restore
	if v.Result(election.JobRestore).For != r.ID {
		dj.facts.ForgetResult(election.JobRestore) // failures of an earlier restore
	}
	if v.Local.Restore.ID != r.ID {
		if err := dj.beginRestore(ctx, v); err != nil {
			return fmt.Errorf("could not begin the restore: %w", err)
		}
	}
	// A server that is no longer a standby was resumed past the target by a user.
	damaged := v.Local.Data != election.DataCluster || !v.Local.Signal
	for restart, clean := damaged, false; ; damaged = false {
		if restart {
			var plan stopPlan
			if clean {
				plan = dj.stopper.cleanStop()
			}
			if err := dj.stopper.stop(ctx, plan); err != nil {
				return err
			}
		}
		err := dj.startRestored(ctx, damaged)
		if err == nil {
			restart, clean, err = dj.restorer.AwaitTarget(ctx)
		}
		if err != nil {
			return err
		}
		if !restart {
			return dj.files.setUpstream(ctx, v, Upstream{}) // the server no longer needs the archive
		}
	}
}

// startRestored starts the server on the restored data, unless it is running.
func (dj *dataJobs) startRestored(ctx context.Context, damaged bool) error {
	if !dj.Fencer.IsDown() {
		return nil
	}
	if err := dj.restorer.PrepareData(ctx, damaged); err != nil {
		return err
	}
	dj.observer.observeNow(ctx)
	return dj.starter.startStandby(ctx, dj.now(), Upstream{})
}

// beginRestore takes this member out of service. Its data is unchanged until the record is written.
func (dj *dataJobs) beginRestore(ctx context.Context, v *election.View) error {
	if err := dj.restorer.CanRestore(ctx, v); err != nil {
		return err
	}
	dj.jobs.setJobState(election.StateRestoringToTarget)
	if err := dj.stopper.stop(ctx, dj.stopper.unlessHung(ctx, v, dj.stopper.cleanStop())); err != nil {
		return err
	}
	if err := dj.voter.voidVote(ctx, true); err != nil {
		return err
	}
	res, err := dj.apply(ctx, dcs.BeginRestore(v.Store.Cluster))
	if err != nil {
		return err
	}
	if !res.Done {
		return errLeaderChanged
	}
	if err := dj.restorer.BeginRestore(v.Store.Cluster.Restore); err != nil {
		return err
	}
	dj.log.Warn("taking this member out of service for point-in-time recovery",
		zap.Int64("restore", v.Store.Cluster.Restore.ID))
	dj.observer.observeNow(ctx)
	return nil
}

// endRestore returns this member to the usual rules.
func (dj *dataJobs) endRestore(ctx context.Context, v *election.View, act election.EndRestore) error {
	if act.Stop {
		if err := dj.stopper.stop(ctx, dj.stopper.unlessHung(ctx, v, dj.stopper.cleanStop())); err != nil {
			return fmt.Errorf("could not end the restore: %w", err)
		}
	}
	if err := dj.restorer.EndRestore(); err != nil {
		return fmt.Errorf("could not end the restore: %w", err)
	}
	dj.facts.Local.Divergence = election.DivergenceUnknown // any comparison was made with the previous data
	dj.facts.Results = dj.facts.Results.Without(election.JobRestore, election.JobStart, election.JobCompare,
		election.JobRewind)
	return nil
}

// Upgrader performs the local steps of a major upgrade. Each may be interrupted anywhere.
type Upgrader interface {
	// UpgradeState returns the upgrade record. It is called with the lock held.
	UpgradeState() election.LocalUpgrade
	// CanConvert checks the preconditions before the server is stopped.
	CanConvert(u election.Upgrade) error
	// Convert writes the record, converts the data of the stopped server, and records the new system identifier. The
	// old data remains usable.
	Convert(ctx context.Context, u election.Upgrade) error
	// EndUpgrade fills the data directory with the converted data, as a standby, or with the old data. It then removes
	// the record.
	EndUpgrade(ctx context.Context, install bool) error
	// Reuse is like Convert for a stopped standby, after the commit. It calls confirm before it records the new system
	// identifier.
	Reuse(ctx context.Context, u election.Upgrade, leader election.Member, confirm func() error) error
	// ReuseState describes the reused files in the data with the given IDs. It is called with the lock held.
	ReuseState(systemID, dataID string) election.LocalReuse
	// ForgetReuse removes the record of reused files.
	ForgetReuse() error
	// UsePrograms selects the programs of a major version for all later work.
	UsePrograms(ctx context.Context, major int) error
}

// convertData shuts the primary down and converts its data. After an error the rules return to the old version.
func (dj *dataJobs) convertData(ctx context.Context, v *election.View) error {
	u := v.Store.Cluster.Upgrade
	if err := dj.upgrader.CanConvert(u); err != nil {
		return err
	}
	if kept, ok := v.Store.Cluster.Member(u.Kept); u.Kept != "" && (!ok || kept.Tags.NoStream) {
		return fmt.Errorf("standby %s, which is to keep the old version, is not streaming", u.Kept)
	}
	for _, o := range awaitedStandbys(v) {
		// awaitStandbys compares positions, which is meaningless for a member that may have diverged.
		if o.Timeline != v.Local.Timeline {
			return fmt.Errorf("standby %s is not on timeline %d yet", o.Name, v.Local.Timeline)
		}
	}
	if err := dj.stopper.awaitCheckpoint(ctx); err != nil {
		return err
	}
	// The phase limits a request to one attempt, and so to one outage.
	u.Phase = election.UpgradeRunning
	u.Timeline = v.Local.Timeline
	res, err := dj.apply(ctx, dcs.WriteUpgrade(u))
	if err == nil && !res.Done {
		err = ErrStore
	}
	if err != nil {
		return fmt.Errorf("could not begin the upgrade: %w", err)
	}
	dj.jobs.setJobState(election.StateUpgrading)
	dj.reporter.Publish()
	if err := dj.stopper.stop(ctx, dj.stopper.cleanStop()); err != nil {
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	}
	if c, err := dj.server.Control(); err != nil || !c.ShutDown {
		return errors.Join(errUncleanExit, err)
	}
	u.End, err = dj.server.ShutdownEnd()
	if err != nil {
		return err
	}
	if err := dj.awaitStandbys(ctx, v, u.End); err != nil {
		return err
	}
	dj.log.Info("stopped PostgreSQL for a major upgrade", zap.Int("from", u.From), zap.Int("to", u.To))
	return dj.upgrader.Convert(ctx, u)
}

// awaitedStandbys returns the standbys that must have all WAL before a conversion. It omits one that can neither lead
// nor confirm commits, and is delayed or disconnected.
func awaitedStandbys(v *election.View) []election.Member {
	c := &v.Store.Cluster
	return slices.DeleteFunc(slices.Clone(c.Members), func(m election.Member) bool {
		auxiliary := m.Tags.Auxiliary() && !slices.Contains(c.Sync.Standbys, m.Name)
		return m.Name == v.Self.Name || m.Tags.NoStream || auxiliary && (m.Behind || m.ReplicationState != "streaming")
	})
}

// awaitStandbys waits until the standbys have the shutdown checkpoint, so that any of them can replace this host.
func (dj *dataJobs) awaitStandbys(ctx context.Context, v *election.View, end pgstate.LSN) error {
	for _, o := range awaitedStandbys(v) {
		if err := dj.peers.CaughtUp(ctx, o, end); err != nil {
			return err
		}
	}
	return nil
}

// commitUpgrade publishes the converted data. The rules act on the outcome once the snapshot shows it.
func (dj *dataJobs) commitUpgrade(ctx context.Context, v *election.View) error {
	if err := dj.leaderKey.giveKey(ctx, v, dcs.CommitUpgrade(v)); err != nil {
		return fmt.Errorf("could not commit the upgrade: %w", err)
	}
	dj.deadline.drop(context.WithoutCancel(ctx))
	dj.log.Info("released the leader key to commit the major upgrade",
		zap.String("system_identifier", v.Local.Upgrade.SystemID))
	// A decision on the previous snapshot would be harmless, but would report a failed upgrade.
	ctx, cancel := dj.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	for seen := false; !seen && dj.rt.Sleep(ctx, PollInterval); {
		seen = dj.facts.Known.Cluster.Upgrade.ModRevision != v.Store.Cluster.Upgrade.ModRevision
	}
	return nil
}

// reuseData assembles the new version on an outdated standby. The rules then install it, or remove it after an error.
func (dj *dataJobs) reuseData(ctx context.Context, v *election.View, act election.ReuseData) error {
	dj.jobs.setJobState(election.StateUpgrading)
	leader, _ := v.Store.Cluster.Member(act.Source)
	if err := dj.upgrader.Reuse(ctx, v.Store.Cluster.Upgrade, leader, func() error {
		if err := dj.confirmDestructive(ctx, v); err != nil {
			return err
		}
		return dj.voter.voidVote(ctx, true)
	}); err != nil {
		return fmt.Errorf("could not reuse the relation files: %w", err)
	}
	dj.facts.Upstream = Upstream{}
	dj.facts.Local.Divergence = election.DivergenceUnknown
	dj.facts.Results = dj.facts.Results.Without(election.JobCompare, election.JobRewind, election.JobClone)
	return nil
}

// forgetReuse is called after a clone. If it fails, the clone is needlessly verified.
func (dj *dataJobs) forgetReuse() {
	if dj.upgrader.impl == nil {
		return
	}
	if err := dj.upgrader.ForgetReuse(); err != nil {
		dj.log.Warn("could not remove the record of reused files", zap.Error(err))
	}
}

func (dj *dataJobs) endUpgrade(ctx context.Context, act election.EndUpgrade) error {
	if err := dj.upgrader.EndUpgrade(ctx, act.Install); err != nil {
		return fmt.Errorf("could not %s: %w", election.ActionText(act), err)
	}
	// they describe the data before the conversion
	dj.facts.Local.LSN = 0
	dj.observer.walEnd = walEnd{}
	dj.facts.Results = dj.facts.Results.Without(election.JobStart, election.JobPromote)
	return nil
}
