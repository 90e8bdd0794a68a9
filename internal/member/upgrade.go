package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Upgrader performs the local steps of a major upgrade. Each may be interrupted anywhere.
type Upgrader interface {
	// UpgradeState returns the upgrade record. It performs no I/O.
	UpgradeState() election.LocalUpgrade
	// CanConvert checks the preconditions before the server is stopped.
	CanConvert(u election.Upgrade) error
	// Convert writes the record, converts the data of the stopped server, and records the new system identifier. The old
	// data remains usable.
	Convert(ctx context.Context, u election.Upgrade) error
	// EndUpgrade fills the data directory with the converted data, as a standby, or with the old data. It then removes
	// the record.
	EndUpgrade(ctx context.Context, install bool) error
	// Reuse is like Convert for a stopped standby, after the commit. It calls confirm before it records the new system
	// identifier.
	Reuse(ctx context.Context, u election.Upgrade, leader election.Member, confirm func() error) error
	// ReuseState describes the reused files in the data with the given IDs. It performs no I/O.
	ReuseState(systemID, dataID string) election.LocalReuse
	// ForgetReuse removes the record of reused files.
	ForgetReuse() error
	// UsePrograms selects the programs of a major version for all later work.
	UsePrograms(ctx context.Context, major int) error
}

// convertData shuts the primary down and converts its data. After an error the rules return to the old version.
func (m *Member) convertData(ctx context.Context, v *election.View) error {
	u := v.Store.Cluster.Upgrade
	if err := m.upgrader.CanConvert(u); err != nil {
		return err
	}
	if kept, ok := v.Store.Cluster.Member(u.Kept); u.Kept != "" && (!ok || kept.Tags.NoStream) {
		return fmt.Errorf("standby %s, which is to keep the old version, is not streaming", u.Kept)
	}
	for _, o := range v.Store.Cluster.Members {
		// awaitStandbys compares positions, which is meaningless for a member that may have diverged.
		if o.Name != m.name && !o.Tags.NoStream && o.Timeline != v.Local.Timeline {
			return fmt.Errorf("standby %s is not on timeline %d yet", o.Name, v.Local.Timeline)
		}
	}
	if err := m.awaitCheckpoint(ctx); err != nil {
		return err
	}
	// The phase limits a request to one attempt, and so to one outage.
	u.Phase, u.Timeline = election.UpgradeRunning, v.Local.Timeline
	res, err := m.apply(ctx, dcs.WriteUpgrade(u))
	if err == nil && !res.Done {
		err = ErrStore
	}
	if err != nil {
		return fmt.Errorf("could not begin the upgrade: %w", err)
	}
	m.setJobState(election.StateUpgrading)
	m.reporter.Publish()
	if err := m.stop(ctx, m.cleanStop()); err != nil {
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	}
	if c, err := m.server.Control(); err != nil || !c.ShutDown {
		return errors.Join(errUncleanExit, err)
	}
	if u.End, err = m.server.ShutdownEnd(); err != nil {
		return err
	}
	if err := m.awaitStandbys(ctx, v, u.End); err != nil {
		return err
	}
	m.log.Info("stopped PostgreSQL for a major upgrade", zap.Int("from", u.From), zap.Int("to", u.To))
	return m.upgrader.Convert(ctx, u)
}

// awaitStandbys waits until every standby has the shutdown checkpoint, so that any of them can replace this host.
func (m *Member) awaitStandbys(ctx context.Context, v *election.View, end election.LSN) error {
	for _, o := range v.Store.Cluster.Members {
		if o.Name == m.name || o.Tags.NoStream {
			continue
		}
		if err := m.peers.CaughtUp(ctx, o, end); err != nil {
			return err
		}
	}
	return nil
}

// commitUpgrade publishes the converted data. The rules act on the outcome once the snapshot shows it.
func (m *Member) commitUpgrade(ctx context.Context, v *election.View) error {
	if err := m.giveKey(ctx, v, dcs.CommitUpgrade(v)); err != nil {
		return fmt.Errorf("could not commit the upgrade: %w", err)
	}
	m.drop(context.WithoutCancel(ctx))
	m.log.Info("released the leader key to commit the major upgrade",
		zap.String("system_identifier", v.Local.Upgrade.SystemID))
	// A decision on the previous snapshot would be harmless, but would report a failed upgrade.
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	for seen := false; !seen && m.rt.Sleep(ctx, PollInterval); {
		m.With(func() { seen = m.Known.Cluster.Upgrade.ModRevision != v.Store.Cluster.Upgrade.ModRevision })
	}
	return nil
}

// reuseData assembles the new version on an outdated standby. The rules then install it, or remove it after an error.
func (m *Member) reuseData(ctx context.Context, v *election.View, act election.ReuseData) error {
	m.setJobState(election.StateUpgrading)
	leader, _ := v.Store.Cluster.Member(act.Source)
	if err := m.upgrader.Reuse(ctx, v.Store.Cluster.Upgrade, leader, func() error {
		if err := m.ConfirmDestructive(ctx, v); err != nil {
			return err
		}
		return m.voidVote(ctx, true)
	}); err != nil {
		return fmt.Errorf("could not reuse the relation files: %w", err)
	}
	m.With(func() {
		m.Upstream, m.Local.Divergence = Upstream{}, election.DivergenceUnknown
		m.Results = m.Results.Without(election.JobCompare, election.JobRewind, election.JobClone)
	})
	return nil
}

// forgetReuse is called after a clone. If it fails, the clone is needlessly verified.
func (m *Member) forgetReuse() {
	if m.upgrader == nil {
		return
	}
	if err := m.upgrader.ForgetReuse(); err != nil {
		m.log.Warn("could not remove the record of reused files", zap.Error(err))
	}
}

func (m *Member) endUpgrade(ctx context.Context, act election.EndUpgrade) error {
	if err := m.upgrader.EndUpgrade(ctx, act.Install); err != nil {
		return fmt.Errorf("could not %s: %w", election.ActionText(act), err)
	}
	m.With(func() {
		m.Local.LSN, m.observer.walEnd = 0, walEnd{} // they describe the data before the conversion
		m.Results = m.Results.Without(election.JobStart, election.JobPromote)
	})
	return nil
}

// usePrograms selects the programs that match a clone, if the cluster's version is known from an upgrade.
func (m *Member) usePrograms(ctx context.Context, v *election.View) error {
	if major := v.Store.Cluster.MajorVersion(); major != 0 && m.upgrader != nil {
		return m.upgrader.UsePrograms(ctx, major)
	}
	return nil
}

// revertPrograms undoes usePrograms if the upgrade was reverted before the clone had replaced the data.
func (m *Member) revertPrograms(ctx context.Context, v *election.View) error {
	if !v.Store.Cluster.Reverted() {
		return nil
	}
	return m.usePrograms(ctx, v)
}

// readUpgrade adds the upgrade record to an observation. The caller must hold the lock.
func (m *Member) readUpgrade(s *Observation) {
	if m.upgrader != nil {
		s.Upgrade, s.Reuse = m.upgrader.UpgradeState(), m.upgrader.ReuseState(s.SystemID, s.DataID)
	}
	s.Outdated = m.Known.Cluster.Outdates(s.SystemID)
	s.Kept = s.Outdated && m.Known.Cluster.Keeps(m.name)
}
