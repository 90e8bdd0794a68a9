package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Bootstrap of a new cluster. A member claims the bootstrap, creates the data directory, and then publishes the system
// identifier and acquires the leader key in one transaction. A server that is armed only under the claim never accepts
// a client's commit.

// claimBootstrap tries to acquire the right to bootstrap the cluster.
func (m *Member) claimBootstrap(ctx context.Context, reclaim bool, seen election.Initialize) error {
	if err := m.server.CanInit(ctx); err != nil {
		return err // leave the bootstrap to a member on which initdb works
	}
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if err := m.checkNoMemberHasData(ctx); err != nil {
		return err
	}
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	txn := dcs.BootstrapClaim(m.name, m.incarnation, l.ID)
	if reclaim {
		txn = dcs.BootstrapReclaim(m.name, m.incarnation, l.ID, seen)
	}
	res, err := m.store.Apply(ctx, txn)
	if err != nil {
		return fmt.Errorf("could not claim the bootstrap: %w", err)
	}
	if !res.Done {
		return fmt.Errorf("could not claim the bootstrap: %w", errChanged)
	}
	m.wrote(&m.steps.win, "", res.Revision)
	leadership, _ := l.LeaderLease(res.Revision, res.RaftTerm)
	m.With(func() { m.Won(leadership, true) })
	if m.now().Self.CustomBootstrap {
		return m.armWon(ctx, leadership)
	}
	return nil // the fencer is armed when the server starts, because it would kill initdb after a late renewal
}

// checkNoMemberHasData returns an error if the store shows that another member has data. In that case the cluster is
// not new but has lost its store, and clients must not be routed to an empty database.
func (m *Member) checkNoMemberHasData(ctx context.Context) error {
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	c, err := m.store.Load(ctx)
	if err != nil {
		return fmt.Errorf("could not bootstrap a new cluster: %w", err)
	}
	if name := election.MemberWithData(c, m.name); name != "" {
		return fmt.Errorf("refusing to bootstrap a new cluster: member %s already has data; if no leader is "+
			"elected, run: pghactl failover --candidate %s", name, name)
	}
	return nil
}

// awaitClaim returns the revision of this member's bootstrap claim, or zero if this process has made none. It waits for
// a claim in flight, because the watch event can arrive before the transaction's response.
func (m *Member) awaitClaim(ctx context.Context) (claim int64) {
	for {
		running := false
		m.With(func() { claim, running = m.Leadership.Revision-m.Leader().Revision, m.steps.win.busy })
		if claim != 0 || !running || !m.rt.Sleep(ctx, PollInterval) {
			return claim
		}
	}
}

func (m *Member) bootstrap(ctx context.Context, v *election.View, act election.Bootstrap) (err error) {
	m.setJobState(election.StateInitializing)
	claim := m.awaitClaim(ctx)
	if claim == 0 {
		if _, err := m.apply(ctx, dcs.BootstrapCancel(v.Store.Cluster.Initialize.ModRevision)); err != nil {
			return fmt.Errorf("could not cancel the bootstrap claim of a previous agent process: %w", err)
		}
		return errors.New("bootstrap was claimed by a previous agent process; the claim was cancelled and will be retried")
	}
	defer func() {
		if err != nil {
			m.undoBootstrap(context.WithoutCancel(ctx), claim)
		}
	}()
	copied := act.From.Name != ""
	if copied {
		// the clone has its roles already, and starts as a standby when this member leads
		err = m.server.CopyRemote(ctx, act.From)
	} else if err = m.server.Init(ctx); err == nil {
		err = m.populate(ctx, v)
	}
	if err != nil {
		return fmt.Errorf("could not bootstrap the cluster: %w", err)
	}
	return m.publishCluster(ctx, claim, copied)
}

// populate starts the server without client access, creates the roles, and shuts it down cleanly.
func (m *Member) populate(ctx context.Context, v *election.View) error {
	if _, err := m.WriteFiles(v, false, Upstream{}); err != nil {
		return err
	}
	m.server.RenewFencer(ctx) // an outdated fencer could start a restored cluster without its recovery settings
	arm, err := m.ensureArmed(ctx)
	if err != nil {
		return err
	}
	spec, err := m.server.StartSpec(fencer.StartSpec{Primary: true, Arm: arm}, true)
	if err != nil {
		return err
	}
	if err := m.Fencer.Start(ctx, spec); err != nil {
		return err
	}
	if _, err := m.awaitAccepting(ctx, 0); err != nil {
		return err
	}
	if err := m.server.Populate(ctx); err != nil {
		return err
	}
	return m.stop(ctx, m.cleanStop())
}

// undoBootstrap cleans up after a failed bootstrap: it stops the server and cancels the claim. Both are retried for a
// while. A fencer that is being replaced returns soon. And if the response to the publication was lost, only a
// successful cancellation prevents the delayed request from taking effect.
func (m *Member) undoBootstrap(ctx context.Context, claim int64) {
	ctx, cancel := m.rt.WithTimeout(ctx, killTimeout)
	defer cancel()
	for err := m.stop(ctx, stopPlan{}); err != nil; err = m.stop(ctx, stopPlan{}) {
		if !m.rt.Sleep(ctx, retryPause) {
			m.log.Error("could not stop PostgreSQL after a failed bootstrap", zap.Error(err))
			return
		}
	}
	m.drop(ctx)
	for failures := 0; ; failures++ {
		_, err := m.apply(ctx, dcs.BootstrapCancel(claim))
		if err == nil {
			return
		}
		if !m.rt.Sleep(ctx, backoff(failures)) {
			m.log.Warn("could not cancel the bootstrap claim in the consensus store", zap.Error(err))
			return
		}
	}
}

// publishCluster publishes the new cluster and acquires the leader key. cloned is true for a standby cluster.
func (m *Member) publishCluster(ctx context.Context, claim int64, copied bool) error {
	if err := m.await(ctx, &m.steps.win); err != nil {
		return err
	}
	defer m.unhold(&m.steps.win)
	made, err := m.server.NewCluster()
	if err != nil {
		return fmt.Errorf("could not bootstrap the cluster: %w", err)
	}
	if err := m.checkNoMemberHasData(ctx); err != nil {
		return err
	}
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	var seen election.Cluster
	var zone string
	m.With(func() { seen, zone = m.Known.Cluster, m.Self.Tags.Zone })
	epoch := election.LeaderEpoch{
		Epoch:        seen.LeaderEpoch.Epoch + 1,
		Holder:       m.name,
		Zone:         zone,
		NextTimeline: max(1, made.Timeline),
		Lease:        l.ID,
		TTL:          l.TTL,
	}
	if copied { // the server has not been promoted yet
		epoch.ParentTimeline, epoch.NextTimeline = made.Timeline, made.Timeline+1+election.ForeignTimelines
	}
	res, err := m.apply(ctx, dcs.BootstrapFinish(dcs.FinishSpec{
		Self:           m.name,
		Lease:          l.ID,
		Claim:          claim,
		SystemID:       made.SystemID,
		Config:         made.Config,
		ConfigRevision: made.ConfigRevision,
		Seen:           seen,
		LeaderEpoch:    epoch,
	}))
	if err != nil {
		return fmt.Errorf("could not publish the new cluster: %w", err)
	}
	if !res.Done {
		return errors.New("could not publish the new cluster: another member has taken over the bootstrap")
	}
	if err := m.server.Finish(); err != nil {
		return err
	}
	m.log.Info("initialized a new cluster", zap.String("system_identifier", made.SystemID))
	m.Count.Writes.Add(1)
	leadership, confirmed := l.LeaderLease(res.Revision, res.RaftTerm)
	if !confirmed {
		m.With(func() { m.Won(election.LeaderLease{}, false) })
		return nil // the leader key is attached to this member's lease, so it will be adopted after a proof of ownership
	}
	return m.take(ctx, leadership)
}
