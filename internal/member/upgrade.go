package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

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
	for _, o := range v.Store.Cluster.Members {
		// awaitStandbys compares positions, which is meaningless for a member that may have diverged.
		if o.Name != dj.name && !o.Tags.NoStream && o.Timeline != v.Local.Timeline {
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

// awaitStandbys waits until every standby has the shutdown checkpoint, so that any of them can replace this host.
func (dj *dataJobs) awaitStandbys(ctx context.Context, v *election.View, end pgstate.LSN) error {
	for _, o := range v.Store.Cluster.Members {
		if o.Name == dj.name || o.Tags.NoStream {
			continue
		}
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
