package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

const (
	// initCheckTimeout bounds the validation of initdb's options.
	initCheckTimeout = 10 * time.Second
	// freezeTimeout bounds one attempt to freeze. A freeze that is not confirmed by then is retried.
	freezeTimeout = 3 * time.Second
	// checkpointTimeout is how long a new leader's first checkpoint may take before it is requested again.
	checkpointTimeout = 10 * election.Minute
	// logicalSlotTimeout bounds one attempt to create logical slots, which waits for all running transactions.
	logicalSlotTimeout = time.Minute
	// releaseSlotsTimeout bounds the release of retained WAL, which includes a checkpoint.
	releaseSlotsTimeout = 10 * election.Minute
	// probeTimeout bounds one round of probes of the other members, including the confirmation from a Patroni member.
	probeTimeout = 2500 * time.Millisecond
)

// Execute starts the actions of a plan: short steps run concurrently with the decision loop, and a long action becomes
// the job. The caller must not modify v afterwards.
func (m *Member) Execute(v *election.View, p *election.Plan) {
	for _, act := range p.Actions {
		if election.IsJob(act) {
			m.startJob(v, act)
		} else if !m.executeLeadership(v, act) && !m.executeLocal(v, act) {
			m.plainWrite(v, act)
		}
	}
}

// executeLeadership starts an action that affects leadership. It returns false for any other action.
func (m *Member) executeLeadership(v *election.View, act election.Action) bool {
	s := &m.steps
	switch act := act.(type) {
	case election.ForgetLeader:
		m.Once(&s.forget, FencerTimeout, func(ctx context.Context) error {
			m.drop(ctx)
			return nil
		})
	case election.CheckLease:
		m.Once(&s.checkLease, StoreTimeout, func(ctx context.Context) error { return m.checkLease(ctx, act.Lease) })
	case election.ClaimBootstrap:
		if !m.written(&s.win, "", v.Store.Cluster.Revision) {
			m.Once(&s.win, initCheckTimeout+StoreTimeout, func(ctx context.Context) error {
				return m.claimBootstrap(ctx, act.Reclaim, v.Store.Cluster.Initialize)
			})
		}
	case election.AcquireLeader:
		m.Once(&s.win, StoreTimeout, func(ctx context.Context) error { return m.acquire(ctx, v, act) })
	case election.RestoreLeaderKey:
		m.Once(&s.win, 2*StoreTimeout, func(ctx context.Context) error { return m.restoreLeaderKey(ctx, v, act) })
	case election.QuorumFailover:
		m.Once(&s.win, StoreTimeout, func(ctx context.Context) error { return m.takeOver(ctx, v, act) })
	case election.AdoptHandOver:
		m.Once(&s.win, 2*StoreTimeout, func(ctx context.Context) error { return m.adopt(ctx, act.Revision) })
	case election.ReleaseLeader:
		m.Once(&s.release, StoreTimeout, func(ctx context.Context) error { return m.release(ctx, act.Why) })
	case election.ReleaseAbandonedKey:
		if !m.written(&s.release, "", v.Store.Cluster.Revision) {
			m.onceHolding(&s.win, &s.release, StoreTimeout, func(ctx context.Context) error {
				return m.releaseAbandoned(ctx, v, act)
			})
		}
	case election.Resign:
		m.Once(&s.resign, 2*StoreTimeout, func(ctx context.Context) error { return m.resign(ctx, v, act.Why) })
	case election.DeleteUnleasedKey:
		if !m.written(&s.strayKey, "", v.Store.Cluster.Revision) {
			m.Once(&s.strayKey, StoreTimeout, func(ctx context.Context) error { return m.deleteStray(ctx, act) })
		}
	case election.FreezeServer:
		m.Once(&s.freeze, freezeTimeout, func(ctx context.Context) error { return m.freeze(ctx, act) })
	case election.Thaw:
		m.Once(&s.freeze, StoreTimeout, func(ctx context.Context) error { return m.thaw(ctx, act.Why) })
	case election.CastVote:
		m.castVote(v, act.Vote)
	case election.WithdrawVote:
		m.withdrawVote(v, act)
	case election.SetSync:
		m.changeSync(v, act.Setting)
	case election.WriteSync:
		m.writeSync(v, &act.State)
	case election.DeleteSync:
		m.writeSync(v, nil)
	case election.RequestPromises:
		m.Once(
			&s.requestPromises,
			StoreTimeout+FencerTimeout,
			func(ctx context.Context) error { return m.requestPromises(ctx, v, act.Members) },
		)
	case election.WriteFailsafe:
		if !m.written(&s.writeFailsafe, "", v.Store.Cluster.Revision) {
			m.Once(&s.writeFailsafe, StoreTimeout, func(ctx context.Context) error { return m.writePromisers(ctx, v, act.Members) })
		}
	default:
		return false
	}
	return true
}

// executeLocal starts an action that affects the local server or an operator's command. It returns false for any other
// action.
func (m *Member) executeLocal(v *election.View, act election.Action) bool {
	s := &m.steps
	switch act := act.(type) {
	case election.CancelJob:
		m.CancelJob(act.Why)
	case election.RefuseCommand:
		m.FinishCommand(act.Command, act.Why)
	case election.ProbePeers:
		m.Once(&s.probe, probeTimeout, m.probe)
	case election.Follow:
		m.Once(&s.follow, followTimeout, func(ctx context.Context) error { return m.follow(ctx, v, act) })
	case election.ApplyConfig:
		m.Once(&s.apply, StoreTimeout, func(ctx context.Context) error { return m.applyConfig(ctx, v) })
	case election.SetSlots:
		if len(act.Advance) > 0 {
			m.With(func() { m.SlotsMovedAt = v.Now - TickSlack(v.Policy.LoopWait) })
		}
		m.Once(&s.slots, StoreTimeout, func(ctx context.Context) error { return m.setSlots(ctx, act.SlotChanges) })
	case election.ReleaseSlots: // on the step of SetSlots, which would otherwise create the slots during the checkpoint
		m.Once(&s.slots, releaseSlotsTimeout, func(ctx context.Context) error {
			m.With(func() { m.noteReleased(act.Slots, v.Now) })
			return m.setSlots(ctx, election.SlotChanges{Release: act.Slots})
		})
	case election.AddLogicalSlots:
		m.Once(
			&s.logicalSlots,
			logicalSlotTimeout,
			func(ctx context.Context) error { return m.setSlots(ctx, election.SlotChanges{Create: act.Slots}) },
		)
	case election.CheckpointNow:
		m.Once(&s.checkpoint, checkpointTimeout, func(ctx context.Context) error {
			err := m.server.Checkpoint(ctx)
			m.ObserveNow(ctx) // observe the result, or the next plan would request it again
			return err
		})
	default:
		return false
	}
	return true
}

func (m *Member) setSlots(ctx context.Context, c election.SlotChanges) error {
	err := m.server.SetSlots(ctx, c)
	m.ObserveNow(ctx) // observe the result, or the next plan would repeat the changes
	return err
}

// OtherMembers returns every other member that may respond to a probe: the registered members, those that were
// registered when a leader was last seen, and the failsafe set. The last two matter after a store outage, when the
// first member to reconnect sees no other member key. The caller must hold the lock.
func (f *Facts) OtherMembers() (all []election.Member) {
	add := func(m election.Member) {
		if m.Name != f.Self.Name && !slices.ContainsFunc(all, func(o election.Member) bool { return o.Name == m.Name }) {
			all = append(all, m)
		}
	}
	for _, m := range slices.Concat(f.Known.Cluster.Members, f.Known.LastMembers) {
		add(m)
	}
	for _, m := range f.Known.Cluster.Failsafe {
		add(election.Member{Name: m.Name, APIURL: m.APIURL})
	}
	return all
}

// probe queries all other members and records their responses.
func (m *Member) probe(ctx context.Context) error {
	started := m.rt.Now()
	var others []election.Member
	m.With(func() { m.Probes.StartedAt, others = started, m.OtherMembers() })
	m.ObserveSoon() // the local WAL position is compared with theirs, so it must be equally recent
	replies := m.peers.Probe(ctx, others)
	m.With(func() {
		m.Probes = election.Probes{StartedAt: started, DoneAt: max(m.rt.Now(), started+1), Responses: replies}
	})
	return nil
}

// Adopt returns the transaction that initializes the cluster in the store from the existing local data.
func (m *Member) Adopt(v *election.View) dcs.Txn {
	if !v.Policy.StandbyCluster {
		return dcs.AdoptInitialize(v.Store.Cluster.Initialize, v.Local.SystemID)
	}
	config, configRevision := m.server.Config()
	return dcs.AdoptStandby(v.Store.Cluster.Initialize, v.Local.SystemID, config, configRevision)
}

// plainWrite executes an action that is a single write to the store.
func (m *Member) plainWrite(v *election.View, act election.Action) {
	s, leaderRevision := &m.steps, v.LeaderLease.Revision
	txn, plain := dcs.ForAction(v, act)
	var step *Step
	switch act := act.(type) {
	case election.WriteInitialize:
		step = &s.initialize
		if !v.LeaderLease.Held() {
			txn = m.Adopt(v)
		}
	case election.WriteStatus:
		step, txn = &s.status, dcs.WriteStatus(leaderRevision, m.server.Status(v, act.Optime))
		m.With(func() { m.Known.StatusAt = v.Now - TickSlack(v.Policy.LoopWait) })
	case election.WriteHistory:
		done := false
		if m.With(func() { done = m.historyDone == v.Local.Timeline }); !done && !m.written(&s.history, "", v.Store.Cluster.Revision) {
			m.Once(&s.history, StoreTimeout, func(ctx context.Context) error { return m.writeHistory(ctx, v) })
		}
		return
	case election.OfferLease:
		offer := election.Offer{Name: m.name, Lease: v.Lease, Incarnation: m.incarnation, For: act.For}
		m.With(func() { offer.TTL = m.TTLOf(v.Lease) })
		step, txn = &s.offer, dcs.PutOffer(offer)
	case election.WithdrawOffer:
		step = &s.withdrawOffer
	case election.UpdateRestore:
		step = &s.restore
	case election.FailUpgrade, election.UpdateUpgrade:
		step = &s.upgrade
	case election.SetCandidate:
		step = &s.nameCandidate
	case election.ClearFailover:
		m.clearFailover(v, act, txn)
		return
	case election.RestoreConfig:
		config, configRevision := m.server.Config()
		if len(config) == 0 {
			return
		}
		step, txn = &s.config, dcs.RestoreConfig(leaderRevision, configRevision, config)
	case election.StayPrimary:
		config, err := m.server.OwnConfig()
		if err != nil {
			m.log.Error("could not remove standby_cluster from the configuration", zap.Error(err))
			return
		}
		m.reporter.Happened("standby_cluster.refused", "refused to convert this cluster to a standby cluster: "+act.Why)
		step, txn = &s.config, dcs.RestoreConfig(leaderRevision, v.Store.Cluster.ConfigRev, config)
	default:
		if !plain {
			m.log.Error("internal error: the plan contains an unknown action", zap.String("action", election.ActionText(act)))
			return
		}
		step = &s.initialize
	}
	what := election.ActionText(act)
	if !m.written(step, what, v.Store.Cluster.Revision) {
		m.Once(step, StoreTimeout, func(ctx context.Context) error { return m.write(ctx, step, what, txn) })
	}
}

// clearFailover removes an operator's failover or switchover request and reports the reason.
func (m *Member) clearFailover(v *election.View, act election.ClearFailover, txn dcs.Txn) {
	s, what := &m.steps.failover, election.ActionText(act)
	if m.written(s, what, v.Store.Cluster.Revision) || !m.begin(s) {
		return
	}
	m.log.Info("clearing the failover request", zap.String("why", act.Why))
	m.reporter.Refused(act.Why)
	m.run(s, StoreTimeout, func(ctx context.Context) error { return m.write(ctx, s, what, txn) })
}

// writeHistory publishes the timeline history.
func (m *Member) writeHistory(ctx context.Context, v *election.View) error {
	rows, err := m.server.History(v)
	if err != nil {
		return fmt.Errorf("could not read the timeline history: %w", err)
	}
	if slices.Equal(rows, v.Store.Cluster.History) {
		// The timeline numbers have a gap, which writing the history again would not close.
		m.With(func() { m.historyDone = v.Local.Timeline })
		return nil
	}
	return m.write(ctx, &m.steps.history, "", dcs.WriteHistory(v.LeaderLease.Revision, rows))
}

// Task is a background step that a member runs independently of the plan. While describes when it runs.
type Task struct {
	*Step
	While string
}

// Tasks lists the member's background steps for `pghactl why`.
func (m *Member) Tasks() []Task {
	s := &m.steps
	return []Task{
		{&s.admit.Step, "while PostgreSQL is a primary"},
		{&s.preload.Step, "while PostgreSQL is a standby and no job is running"},
		{&s.publish, "always"},
		{&s.policy, "always"},
		{&s.reload, "while a configuration reload is pending"},
		{&s.searchWAL, "while the end of the local WAL is unknown"},
		{&s.endFreeze, "after a freeze"},
	}
}

// RunTasks starts the background steps that are due. No plan requests them.
func (m *Member) RunTasks(v *election.View) {
	m.endFreeze(v)
	for _, c := range v.Commands {
		rebuildsFromRemote := c.FromRemote && v.Policy.StandbyCluster
		if v.LeaderLease.Held() && c.Kind == election.CommandReinit && !rebuildsFromRemote {
			// A reinit cannot apply to a leader, and must not run later when this member is a standby again.
			m.FinishCommand(c.ID, "this member has become the leader")
		}
	}
	if m.Fencer.ReloadPending() {
		m.Once(&m.steps.reload, FencerTimeout, m.reload)
	}
	// The fencer's policy for a writable server without a deadline always follows maintenance mode. If it stayed at
	// "observe" after a pause, the server would not be fenced.
	want := fencer.PolicyKill
	if v.Policy.Pause {
		want = fencer.PolicyObserve
	}
	if v.Store.Seen && !m.Fencer.HasPolicy(want) {
		m.Once(&m.steps.policy, FencerTimeout, func(ctx context.Context) error { return m.Fencer.SetPolicy(ctx, want) })
	}
}
