package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

const (
	// startTimeout is how long a start job waits. A server that is still in recovery then continues, and the rules
	// decide what follows.
	startTimeout = 5 * time.Second
	// followTimeout allows for a history comparison of about thirty round trips to another continent.
	followTimeout = 15 * time.Second
)

// WriteFiles writes the server's configuration for a role and an upstream. It fails if the decision in v is outdated.
func (m *Member) WriteFiles(v *election.View, standby bool, up Upstream) (Changed, error) {
	m.files.Lock()
	defer m.files.Unlock()
	if err := m.outdated(v, standby, up); err != nil {
		return Changed{}, err
	}
	if up.ConnURL != "" {
		up.StreamName = m.server.StreamName(up.Name)
	}
	changed, err := m.server.Configure(v, standby, up)
	if err == nil {
		err = m.server.KeepUpstream(up)
	}
	if err != nil {
		return changed, err
	}
	m.With(func() {
		if m.Upstream != up {
			m.FollowedAt = m.rt.Now()
		}
		m.Upstream = up
		m.Unread, m.RestartPending = m.Unread || changed.Files, m.RestartPending || changed.RestartNeeded
		if l := &v.Store.Cluster.Leader; l.Present && (up.ConnURL != "" || !standby) {
			m.Freeze.Release(l.ModRevision)
		}
	})
	return changed, nil
}

// ChangeFiles calls write while holding the lock on the configuration files.
func (m *Member) ChangeFiles(write func() error) error {
	m.files.Lock()
	defer m.files.Unlock()
	return write()
}

// outdated returns an error if the files for an earlier decision must no longer be written.
func (m *Member) outdated(v *election.View, standby bool, up Upstream) error {
	m.Lock()
	defer m.Unlock()
	follows := up.ConnURL != ""
	restoreBegun := m.Job.Kind == election.JobRestore || m.Local.Restore.ID != v.Local.Restore.ID
	switch leadership := m.Leader(); {
	case standby && m.Job.Kind == election.JobPromote:
		return errors.New("the server is being promoted") // writing would discard the timeline reservation
	case follows && m.Freeze.RestoreOff && m.Known.Cluster.Leader.ModRevision != v.Store.Cluster.Leader.ModRevision:
		// v may name the leader that this member froze against.
		return errors.New("the leader key has changed since the decision, and this member is or was frozen for a failover")
	case follows && restoreBegun:
		return errors.New("a restore of this member has begun since the decision") // restored data must not stream
	case follows && leadership.Held() && !v.LeaderLease.Held():
		return errors.New("this member has acquired the leader key since the decision")
	}
	return nil
}

// forgetUpstream records that the running server has not loaded the upstream in its files.
func (m *Member) forgetUpstream() error {
	m.With(func() { m.Upstream = Upstream{} })
	return m.server.KeepUpstream(Upstream{})
}

// setUpstream makes the running standby follow up, which may be empty.
func (m *Member) setUpstream(ctx context.Context, v *election.View, up Upstream) error {
	if _, err := m.WriteFiles(v, true, up); err != nil {
		return err
	}
	if err := m.reload(context.WithoutCancel(ctx)); err != nil {
		return errors.Join(err, m.forgetUpstream())
	}
	return nil
}

// reload makes the server reload its configuration.
func (m *Member) reload(ctx context.Context) error {
	err := m.Fencer.Reload(ctx)
	if err == nil {
		m.With(func() { m.Unread = false })
	}
	return err
}

// applyConfig writes the files for the current role and reloads them.
func (m *Member) applyConfig(ctx context.Context, v *election.View) error {
	standby := v.Local.Role != election.RolePrimary
	var up Upstream
	m.With(func() {
		if standby && !m.Freeze.Recorded { // a restarted agent has loaded the upstream from before the freeze
			up = m.Upstream
		}
	})
	changed, err := m.WriteFiles(v, standby, up)
	if err != nil {
		return err
	}
	unread := false
	m.With(func() {
		if v.Local.Server == election.ServerStarting && slices.Contains(changed.Settings, "restore_command") {
			m.RestartPending = true // the startup process may be blocked in the old command
		}
		unread = m.Unread || changed.Files
	})
	if unread {
		if err := m.reload(ctx); err != nil {
			return err
		}
	}
	m.With(func() { m.AppliedConfig = v.Store.Cluster.ConfigRev })
	m.server.Applied(changed)
	m.ObserveSoon()
	return nil
}

// follow switches the running standby to another upstream. It compares their histories first, because equal timeline
// numbers do not imply equal history (hazard 10 in docs/concepts/safety.md). The rules handle a divergence.
func (m *Member) follow(ctx context.Context, v *election.View, act election.Follow) error {
	ctx, done := m.WhileSameLeader(ctx, v, followTimeout) // stop early if the leader changes
	defer done()
	if act.Upstream == "" || election.MustUnfollowFirst(*v, act.Upstream) {
		if err := m.setUpstream(ctx, v, Upstream{}); err != nil {
			return err
		}
	}
	if act.Upstream == "" {
		return nil
	}
	if v.Local.Server == election.ServerRunning {
		found, err := m.server.MayFollow(ctx, v, act)
		if err != nil {
			if found.Verdict != election.DivergenceUnknown { // a problem of the upstream is no verdict on the local data
				m.takeComparison(v, found)
			}
			if act.Upstream == v.Self.Tags.ReplicateFrom {
				m.With(func() { m.failedUpstream = election.MemberSince{Name: act.Upstream, Since: m.rt.Now()} })
			}
			return fmt.Errorf("could not follow %s: %w", act.Upstream, err)
		}
	}
	if err := m.voidVote(ctx, false); err != nil {
		return err
	}
	if err := m.setUpstream(ctx, v, Upstream{Name: act.Upstream, ConnURL: act.ConnURL}); err != nil {
		return err
	}
	m.ObserveSoon()
	return nil
}

// startStandby starts the server as a standby.
func (m *Member) startStandby(ctx context.Context, v *election.View, up Upstream) error {
	m.setJobState(election.StateStarting)
	if err := m.revertPrograms(ctx, v); err != nil {
		return err
	}
	if up.ConnURL != "" {
		if err := m.voidVote(ctx, false); err != nil {
			return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
		}
	}
	write := func() error {
		_, err := m.WriteFiles(v, true, up)
		return err
	}
	if err := write(); err != nil {
		return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
	}
	if m.Fencer.IsDown() {
		if err := m.server.BeforeStandby(ctx, v, up); err != nil {
			return fmt.Errorf("could not start PostgreSQL as a standby: %w", err)
		}
		m.With(func() {
			if m.Local.Divergence == election.DivergenceIncomplete {
				m.Local.Divergence = election.DivergenceNone // the record has been discarded
			}
		})
	}
	m.server.RenewFencer(ctx)
	err := m.server.StartWithFallback(ctx, func() error { return m.launch(ctx, fencer.StartSpec{}) }, write)
	if errors.Is(err, fencer.ErrRunning) || errors.Is(err, fencer.ErrBusy) {
		return errors.Join(err, m.forgetUpstream()) // a server was already running and has not read the files
	}
	return err
}

// startPrimary arms the fencer and starts a former primary as a primary again.
func (m *Member) startPrimary(ctx context.Context, v *election.View) error {
	m.setJobState(election.StateStarting)
	write := func() error {
		_, err := m.WriteFiles(v, false, Upstream{})
		return err
	}
	if err := write(); err != nil {
		return fmt.Errorf("could not start PostgreSQL as the primary: %w", err)
	}
	arm, err := m.ensureArmed(ctx)
	if err != nil {
		return fmt.Errorf("could not start PostgreSQL as the primary: %w", err)
	}
	return m.server.StartWithFallback(ctx, func() error { return m.launch(ctx, fencer.StartSpec{Primary: true, Arm: arm}) }, write)
}

// launch starts the postmaster and waits until it accepts connections or exits, for at most startTimeout.
func (m *Member) launch(ctx context.Context, spec fencer.StartSpec) error {
	spec, err := m.server.StartSpec(spec, false)
	if err != nil {
		return err
	}
	if err := m.Fencer.Start(ctx, spec); err != nil {
		return fmt.Errorf("could not start PostgreSQL: %w", err)
	}
	m.With(func() { m.Unread, m.RestartPending = false, false }) // the server has read the current files
	accepts, err := m.awaitAccepting(ctx, m.rt.Now()+startTimeout)
	if err == nil && !accepts {
		m.log.Info("PostgreSQL is still starting")
		m.With(func() { m.lateStart = true })
	}
	return err
}

// awaitAccepting waits until a started server accepts connections or until the given time. Zero means no limit.
func (m *Member) awaitAccepting(ctx context.Context, until election.Instant) (bool, error) {
	for {
		switch {
		case m.Fencer.IsDown():
			return false, m.server.StartFailure()
		case m.server.Accepts(ctx):
			m.server.Started()
			return true, nil
		case until != 0 && m.rt.Now() >= until:
			return false, nil
		case !m.rt.Sleep(ctx, PollInterval):
			return false, ctx.Err()
		}
	}
}

// noteLateStart records the outcome of a start that outlasted its job. A late failure counts like any other, so that a
// leader whose server never starts releases the leader key.
func (m *Member) noteLateStart(now election.ServerState) {
	late := false
	m.With(func() {
		if late = m.lateStart && (now == election.ServerRunning || now == election.ServerDown); late {
			m.lateStart = false
		}
	})
	if !late {
		return
	}
	res := election.JobResult{Kind: election.JobStart, At: m.rt.Now()}
	if now == election.ServerRunning {
		m.server.Started()
	} else {
		err := m.server.StartFailure()
		res.Err = err.Error()
		res.Class, _ = m.server.Classify(err)
		m.log.Warn("PostgreSQL exited during startup, before accepting connections", zap.Error(err))
	}
	m.With(func() { m.Results = m.Results.With(res) })
	m.Wake()
}

// promote arms the fencer, promotes the server, and returns when it is a primary.
func (m *Member) promote(ctx context.Context, v *election.View, act election.Promote) error {
	started := m.rt.Now()
	arm, err := m.ensureArmed(ctx)
	if err == nil {
		err = m.server.BeforePromotion(ctx)
	}
	if err == nil {
		err = m.readyToLead(ctx, v, act.Sync)
	}
	ready := m.rt.Now()
	if err == nil {
		err = m.Fencer.Promote(ctx, arm)
	}
	if err == nil {
		err = m.server.AwaitPromotion(ctx)
	}
	if err != nil {
		return fmt.Errorf("could not promote PostgreSQL: %w", err)
	}
	m.log.Info("promoted to primary", zap.Duration("prepared", ready-started), zap.Duration("recovery_ended", m.rt.Now()-ready))
	m.ObserveNow(ctx)
	m.reporter.Publish()
	// Clients do not wait for the primary's configuration to be written.
	changed, err := m.WriteFiles(v, false, Upstream{})
	if err == nil && changed.Files {
		err = m.reload(ctx)
	}
	if err != nil {
		m.log.Warn("could not apply the primary's configuration after the promotion", zap.Error(err))
	}
	return nil
}

// readyToLead prepares a standby right before its promotion. It sets the synchronous standbys, so that the set is never
// empty by accident (hazards 3 and 13 in docs/concepts/safety.md), and reserves the timeline of this leader epoch
// (hazard 10).
func (m *Member) readyToLead(ctx context.Context, v *election.View, setting election.SyncSetting) error {
	now, err := m.seenEpoch(ctx)
	if err != nil {
		return err
	}
	if Managed(now.Policy.Sync.Mode, now.Store.Cluster.Sync) {
		if published := election.SyncForPromotion(*now); !published.Equal(setting) {
			m.log.Info(
				"synchronous standbys for the promotion have changed since the decision",
				zap.Stringer("to", published),
				zap.Stringer("from", setting),
			)
			setting = published
		}
		// A change that began before this leader epoch must not overwrite this setting.
		if err := m.await(ctx, &m.steps.setSync); err != nil {
			return err
		}
		defer m.unhold(&m.steps.setSync)
		var level election.CaughtUp
		m.With(func() { level = m.Sync.Level })
		if err := m.loadSync(ctx, setting, level.MayBeAhead(*now, setting.Names)); err != nil {
			return fmt.Errorf("could not set the synchronous standbys: %w", err)
		}
	}
	epoch := now.Store.Cluster.LeaderEpoch
	switch {
	case epoch.Holder != v.Self.Name:
		m.log.Warn(
			"promoting without a reserved timeline number: the leader epoch in the consensus store belongs to "+
				"another member",
			zap.String("epoch_of", epoch.Holder),
		)
		return nil
	case epoch.NextTimeline <= v.Local.Timeline:
		return fmt.Errorf("timeline %d, which is reserved for this leader epoch, is already in use", epoch.NextTimeline)
	}
	m.files.Lock() // wait for writers of the standby's files, which clear the reservation
	defer m.files.Unlock()
	return m.server.ReserveTimeline(ctx, v.Local.Timeline, epoch.NextTimeline)
}

// watchLagTimeout is how long the watch may take to show a write before the store is read directly.
const watchLagTimeout = 200 * time.Millisecond

// seenEpoch returns a View that includes this member's leader epoch and the synchronous set published with it. On a
// slow network the watch can lag by seconds; the store is then read directly.
func (m *Member) seenEpoch(ctx context.Context) (*election.View, error) {
	for until := m.rt.Now() + watchLagTimeout; ; {
		v := m.now()
		// Do not use the cluster's revision: a read of only the leader key may have advanced it.
		if v.Store.Revision >= v.LeaderLease.Revision {
			return v, nil
		}
		if m.rt.Now() < until && m.rt.Sleep(ctx, PollInterval) {
			continue
		}
		ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
		defer cancel()
		c, err := m.store.Load(ctx)
		if err != nil {
			return v, fmt.Errorf("could not read the new leader epoch from the consensus store: %w", err)
		}
		v.Store.Cluster, v.Store.Revision = c, c.Revision
		return v, nil
	}
}

// restart stops the server and starts it again in the same role.
func (m *Member) restart(ctx context.Context, v *election.View, act election.RestartServer) (err error) {
	defer func() {
		outcome := ""
		if err != nil {
			outcome = err.Error()
		}
		m.FinishCommand(act.Command, outcome)
	}()
	if err := m.server.CanRestart(ctx, v); err != nil {
		return err
	}
	primary := v.Local.Role == election.RolePrimary
	hooks := m.planRestart(v, act)
	defer func() { hooks.end(err) }()
	if err := hooks.around(ctx, func(ctx context.Context) error {
		if primary && v.Local.Server == election.ServerRunning {
			if err := m.awaitCheckpoint(ctx); err != nil && act.Command != 0 {
				return err
			}
		}
		return nil
	}); err != nil {
		return fmt.Errorf("could not restart PostgreSQL: %w", err)
	}
	m.setJobState(election.StateRestarting)
	if err := m.stop(ctx, m.unlessHung(ctx, v, m.cleanStop())); err != nil {
		return fmt.Errorf("could not restart PostgreSQL: %w", err)
	}
	if primary {
		m.server.RenewFencer(ctx)
		return m.startPrimary(ctx, v)
	}
	var up Upstream
	m.With(func() { up = m.Upstream })
	return m.startStandby(ctx, v, up)
}
