package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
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
	checkpointTimeout = 10 * scaled.Minute
	// logicalSlotTimeout bounds one attempt to create logical slots, which waits for all running transactions, or to
	// advance them.
	logicalSlotTimeout = time.Minute
	// releaseSlotsTimeout bounds the release of retained WAL, which includes a checkpoint.
	releaseSlotsTimeout = 10 * scaled.Minute
	// probeTimeout bounds one round of probes of the other members, including the confirmation from a Patroni member.
	probeTimeout = 2500 * time.Millisecond
)

// executor passes each action of a plan to the part that performs it.
type executor struct {
	*shared
	steps        *stepRunner
	storeView    *storeView
	deadline     *fencerDeadline
	lease        *leaseRenewer
	leaderKey    *leaderKeyWriter
	failsafe     *failsafe
	observer     *observer
	jobs         *jobRunner
	files        *configFiles
	voter        *voter
	syncSet      *syncSet
	stopper      *stopper
	starter      *starter
	data         *dataJobs
	bootstrapper *bootstrapper

	slotsMovedAt election.Instant // when replication slots were last advanced
	historyDone  pgstate.Timeline // the timeline for which the published history is as complete as possible
}

// execute starts the actions of a plan: short steps run concurrently with the decision loop, and a long action becomes
// the job. The caller must not modify v afterwards.
func (ex *executor) execute(v *election.View, p *election.Plan) {
	for _, act := range p.Actions {
		if election.IsJob(act) {
			ex.startJob(v, act)
		} else if !ex.executeLeadership(v, act) && !ex.executeLocal(v, act) {
			ex.plainWrite(v, act)
		}
	}
}

// executeLeadership starts an action that affects leadership. It returns false for any other action.
func (ex *executor) executeLeadership(v *election.View, act election.Action) bool {
	s := ex.steps
	switch act := act.(type) {
	case election.ForgetLeader:
		ex.steps.once(&s.forget, FencerTimeout, func(ctx context.Context) error {
			ex.deadline.drop(ctx)
			return nil
		})
	case election.CheckLease:
		ex.steps.once(&s.checkLease, StoreTimeout, func(ctx context.Context) error {
			return ex.storeView.checkLease(ctx, act.Lease)
		})
	case election.ClaimBootstrap:
		if !ex.steps.written(&s.win, "", v.Store.Cluster.Revision) {
			ex.steps.once(&s.win, initCheckTimeout+StoreTimeout, func(ctx context.Context) error {
				return ex.bootstrapper.claimBootstrap(ctx, act.Reclaim, v.Store.Cluster.Initialize)
			})
		}
	case election.AcquireLeader:
		ex.steps.once(&s.win, StoreTimeout, func(ctx context.Context) error {
			return ex.leaderKey.acquire(ctx, v, act)
		})
	case election.RestoreLeaderKey:
		ex.steps.once(&s.win, 2*StoreTimeout, func(ctx context.Context) error {
			return ex.leaderKey.restoreLeaderKey(ctx, v, act)
		})
	case election.QuorumFailover:
		ex.steps.once(&s.win, StoreTimeout, func(ctx context.Context) error {
			return ex.leaderKey.takeOver(ctx, v, act)
		})
	case election.AdoptHandOver:
		ex.steps.once(&s.win, 2*StoreTimeout, func(ctx context.Context) error {
			return ex.leaderKey.adopt(ctx, act.Revision)
		})
	case election.ReleaseLeader:
		ex.steps.once(&s.release, StoreTimeout, func(ctx context.Context) error {
			return ex.leaderKey.release(ctx, act.Why)
		})
	case election.ReleaseAbandonedKey:
		if !ex.steps.written(&s.release, "", v.Store.Cluster.Revision) {
			ex.steps.onceHolding(&s.win, &s.release, StoreTimeout, func(ctx context.Context) error {
				return ex.leaderKey.releaseAbandoned(ctx, v, act)
			})
		}
	case election.Resign:
		ex.steps.once(&s.resign, 2*StoreTimeout, func(ctx context.Context) error {
			return ex.stopper.resign(ctx, v, act.Why)
		})
	case election.DeleteUnleasedKey:
		if !ex.steps.written(&s.strayKey, "", v.Store.Cluster.Revision) {
			ex.steps.once(&s.strayKey, StoreTimeout, func(ctx context.Context) error {
				return ex.leaderKey.deleteStray(ctx, act)
			})
		}
	case election.FreezeServer:
		ex.steps.once(&s.freeze, freezeTimeout, func(ctx context.Context) error { return ex.voter.freeze(ctx, act) })
	case election.Thaw:
		ex.steps.once(&s.freeze, StoreTimeout, func(ctx context.Context) error { return ex.voter.thaw(ctx, act.Why) })
	case election.CastVote:
		ex.voter.castVote(v, act.Vote)
	case election.WithdrawVote:
		ex.voter.withdrawVote(v, act)
	case election.SetSync:
		ex.syncSet.changeSync(v, act.Setting)
	case election.WriteSync:
		ex.syncSet.writeSync(v, &act.State)
	case election.DeleteSync:
		ex.syncSet.writeSync(v, nil)
	case election.RequestPromises:
		ex.steps.once(
			&s.requestPromises,
			StoreTimeout+FencerTimeout,
			func(ctx context.Context) error { return ex.failsafe.requestPromises(ctx, v, act.Members) },
		)
	case election.WriteFailsafe:
		if !ex.steps.written(&s.writeFailsafe, "", v.Store.Cluster.Revision) {
			ex.steps.once(&s.writeFailsafe, StoreTimeout, func(ctx context.Context) error {
				return ex.failsafe.writePromisers(ctx, v, act.Members)
			})
		}
	default:
		return false
	}
	return true
}

// executeLocal starts an action that affects the local server or an operator's command. It returns false for any other
// action.
func (ex *executor) executeLocal(v *election.View, act election.Action) bool {
	s := ex.steps
	switch act := act.(type) {
	case election.CancelJob:
		ex.jobs.cancel(act.Why)
	case election.RefuseCommand:
		ex.jobs.refuseCommand(act.Command, act.Why)
	case election.ProbePeers:
		ex.steps.once(&s.probe, probeTimeout, ex.probe)
	case election.Follow:
		ex.steps.once(&s.follow, followTimeout, func(ctx context.Context) error {
			return ex.starter.follow(ctx, v, act)
		})
	case election.ApplyConfig:
		ex.steps.once(&s.apply, StoreTimeout, func(ctx context.Context) error { return ex.files.applyConfig(ctx, v) })
	case election.SetSlots:
		if len(act.Advance) > 0 {
			ex.slotsMovedAt = v.Now - TickSlack(v.Policy.LoopWait)
		}
		ex.changeSlots(act.SlotChanges)
	case election.ReleaseSlots: // on the step of SetSlots, which would otherwise create the slots during the checkpoint
		ex.steps.once(&s.slots, releaseSlotsTimeout, func(ctx context.Context) error {
			ex.facts.noteReleased(act.Slots, v.Now)
			return ex.setSlots(ctx, pgstate.SlotChanges{Release: act.Slots})
		})
	case election.AddLogicalSlots:
		ex.steps.once(
			&s.logicalSlots,
			logicalSlotTimeout,
			func(ctx context.Context) error { return ex.setSlots(ctx, pgstate.SlotChanges{Create: act.Slots}) },
		)
	case election.CheckpointNow:
		ex.steps.once(&s.checkpoint, checkpointTimeout, func(ctx context.Context) error {
			err := ex.server.Checkpoint(ctx)
			ex.observer.observeNow(ctx) // observe the result, or the next plan would request it again
			return err
		})
	default:
		return false
	}
	return true
}

// changeSlots advances logical slots in a step of their own, because that reads all WAL on the way.
func (ex *executor) changeSlots(c pgstate.SlotChanges) {
	var logical pgstate.SlotChanges
	all := c.Advance
	c.Advance = nil
	for _, w := range all {
		if w.Logical() {
			logical.Advance = append(logical.Advance, w)
		} else {
			c.Advance = append(c.Advance, w)
		}
	}
	if !c.Empty() {
		ex.steps.once(&ex.steps.slots, StoreTimeout, func(ctx context.Context) error { return ex.setSlots(ctx, c) })
	}
	if !logical.Empty() {
		ex.steps.once(&ex.steps.logicalSlots, logicalSlotTimeout, func(ctx context.Context) error {
			return ex.setSlots(ctx, logical)
		})
	}
}

func (ex *executor) setSlots(ctx context.Context, c pgstate.SlotChanges) error {
	err := ex.server.SetSlots(ctx, c)
	ex.observer.observeNow(ctx) // observe the result, or the next plan would repeat the changes
	return err
}

// OtherMembers returns every other member that may respond to a probe: the registered members, those that were
// registered when a leader was last seen, and the failsafe set. The last two matter after a store outage, when the
// first member to reconnect sees no other member key.
func (f *Facts) OtherMembers() (all []election.Member) {
	add := func(m election.Member) {
		listed := slices.ContainsFunc(all, func(o election.Member) bool { return o.Name == m.Name })
		if m.Name != f.Self.Name && !listed {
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
func (ex *executor) probe(ctx context.Context) error {
	started := ex.rt.Now()
	ex.facts.probes.StartedAt = started
	ex.ObserveSoon() // the local WAL position is compared with theirs, so it must be equally recent
	replies := ex.peers.Probe(ctx, ex.facts.OtherMembers())
	ex.facts.probes = election.Probes{StartedAt: started, DoneAt: max(ex.rt.Now(), started+1), Responses: replies}
	return nil
}

// adoptTxn returns the transaction that initializes the cluster in the store from the existing local data.
func (ex *executor) adoptTxn(v *election.View) dcs.Txn {
	if !v.Policy.StandbyCluster {
		return dcs.AdoptInitialize(v.Store.Cluster.Initialize, v.Local.SystemID)
	}
	config, configRevision := ex.server.Config()
	return dcs.AdoptStandby(v.Store.Cluster.Initialize, v.Local.SystemID, config, configRevision)
}

// plainWrite executes an action that is a single write to the store.
func (ex *executor) plainWrite(v *election.View, act election.Action) {
	s, leaderRevision := ex.steps, v.LeaderLease.Revision
	txn, plain := dcs.ForAction(v, act)
	var step *Step
	switch act := act.(type) {
	case election.WriteInitialize:
		step = &s.initialize
		if !v.LeaderLease.Held() {
			txn = ex.adoptTxn(v)
		}
	case election.WriteStatus:
		ex.writeStatus(v, act)
		return
	case election.WriteHistory:
		if ex.historyDone != v.Local.Timeline && !ex.steps.written(&s.history, "", v.Store.Cluster.Revision) {
			ex.steps.once(&s.history, StoreTimeout, func(ctx context.Context) error { return ex.writeHistory(ctx, v) })
		}
		return
	case election.OfferLease:
		offer := election.Offer{Name: ex.name, Lease: v.Lease, Incarnation: ex.incarnation, For: act.For}
		offer.TTL = ex.facts.TTLOf(v.Lease)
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
		ex.clearFailover(v, act, txn)
		return
	case election.RestoreConfig:
		config, configRevision := ex.server.Config()
		if len(config) == 0 {
			return
		}
		step, txn = &s.config, dcs.RestoreConfig(leaderRevision, configRevision, config)
	case election.StayPrimary:
		config, err := ex.server.OwnConfig()
		if err != nil {
			ex.log.Error("could not remove standby_cluster from the configuration", zap.Error(err))
			return
		}
		ex.reporter.Happened("standby_cluster.refused",
			"refused to convert this cluster to a standby cluster: "+act.Why)
		step, txn = &s.config, dcs.RestoreConfig(leaderRevision, v.Store.Cluster.ConfigRev, config)
	default:
		if !plain {
			ex.log.Error("internal error: the plan contains an unknown action",
				zap.String("action", election.ActionText(act)))
			return
		}
		step = &s.initialize
	}
	what := election.ActionText(act)
	if !ex.steps.written(step, what, v.Store.Cluster.Revision) {
		ex.steps.once(step, StoreTimeout, func(ctx context.Context) error {
			return ex.steps.write(ctx, step, what, txn)
		})
	}
}

// writeStatus publishes the leader's status. Only a write that starts postpones the next one, and it does so before it
// reads the facts, so that a slot that is created or dropped in the meantime is still published immediately.
func (ex *executor) writeStatus(v *election.View, act election.WriteStatus) {
	s, what := &ex.steps.status, election.ActionText(act)
	if ex.steps.written(s, what, v.Store.Cluster.Revision) || !ex.steps.begin(s) {
		return
	}
	ex.facts.Known.StatusAt = v.Now - TickSlack(v.Policy.LoopWait)
	status := ex.server.Status(v, act.Optime)
	status.Confirmed = act.Confirmed
	txn := dcs.WriteStatus(v.LeaderLease.Revision, status)
	ex.steps.run(s, StoreTimeout, func(ctx context.Context) error { return ex.steps.write(ctx, s, what, txn) })
}

// clearFailover removes an operator's failover or switchover request and reports the reason.
func (ex *executor) clearFailover(v *election.View, act election.ClearFailover, txn dcs.Txn) {
	s, what := &ex.steps.failover, election.ActionText(act)
	if ex.steps.written(s, what, v.Store.Cluster.Revision) || !ex.steps.begin(s) {
		return
	}
	ex.log.Info("clearing the failover request", zap.String("why", act.Why))
	ex.reporter.Refused(act.Why)
	ex.steps.run(s, StoreTimeout, func(ctx context.Context) error { return ex.steps.write(ctx, s, what, txn) })
}

// writeHistory publishes the timeline history.
func (ex *executor) writeHistory(ctx context.Context, v *election.View) error {
	rows, err := ex.server.History(v)
	if err != nil {
		return fmt.Errorf("could not read the timeline history: %w", err)
	}
	if slices.Equal(rows, v.Store.Cluster.History) {
		// The timeline numbers have a gap, which writing the history again would not close.
		ex.historyDone = v.Local.Timeline
		return nil
	}
	return ex.steps.write(ctx, &ex.steps.history, "", dcs.WriteHistory(v.LeaderLease.Revision, rows))
}

// Task is a background step that a member runs independently of the plan. While describes when it runs.
type Task struct {
	*Step
	While string
}

// Tasks lists the member's background steps for `pghactl why`.
func (m *Member) Tasks() []Task {
	s := m.steps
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

// runTasks starts the background steps that are due. No plan requests them.
func (ex *executor) runTasks(v *election.View) {
	ex.voter.endFreeze(v)
	ex.jobs.refuseObsolete(v)
	if ex.Fencer.reloadPending() {
		ex.steps.once(&ex.steps.reload, FencerTimeout, ex.files.reload)
	}
	// The fencer's policy for a writable server without a deadline always follows maintenance mode. If it stayed at
	// "observe" after a pause, the server would not be fenced.
	want := fencer.PolicyKill
	if v.Policy.Pause {
		want = fencer.PolicyObserve
	}
	if v.Store.Seen && !ex.Fencer.hasPolicy(want) {
		ex.steps.once(&ex.steps.policy, FencerTimeout, func(ctx context.Context) error {
			return ex.Fencer.setPolicy(ctx, want)
		})
	}
}

// startJob starts a long action as the job.
func (ex *executor) startJob(v *election.View, act election.Action) {
	var do func(context.Context) error
	switch act := act.(type) {
	case election.Bootstrap:
		do = func(ctx context.Context) error { return ex.bootstrapper.bootstrap(ctx, v, act) }
	case election.StartStandby:
		do = func(ctx context.Context) error {
			return ex.jobs.asRestart(v, func() error {
				return ex.starter.startStandby(ctx, v, Upstream{Name: act.Upstream, ConnURL: act.ConnURL})
			})
		}
	case election.StartPrimary:
		do = func(ctx context.Context) error { return ex.starter.startPrimary(ctx, v) }
	case election.Promote:
		do = func(ctx context.Context) error { return ex.starter.promote(ctx, v, act) }
	case election.Demote:
		do = func(ctx context.Context) error { return ex.stopper.demote(ctx, v) }
	case election.StopServer:
		if act.Stalled && election.ReportsStall(v) {
			ex.facts.backoff = ex.facts.backoff.With(v.Now, &ex.facts.Policy)
		}
		do = func(ctx context.Context) error { return ex.stopper.stopServer(ctx, v, act) }
	case election.HandOver:
		do = func(ctx context.Context) error { return ex.stopper.handOver(ctx, v, act) }
	case election.StepDown:
		do = func(ctx context.Context) error { return ex.stopper.stepDown(ctx, v, act) }
	case election.CompareHistory:
		do = func(ctx context.Context) error { return ex.data.compare(ctx, v, act.Leader) }
	case election.Rewind:
		do = func(ctx context.Context) error { return ex.data.rewind(ctx, v, act) }
	case election.Clone:
		do = func(ctx context.Context) error { return ex.data.clone(ctx, v, act) }
	case election.RestoreToTarget:
		do = func(ctx context.Context) error { return ex.data.restoreToTarget(ctx, v) }
	case election.EndRestore:
		do = func(ctx context.Context) error { return ex.data.endRestore(ctx, v, act) }
	case election.ConvertData:
		do = func(ctx context.Context) error { return ex.data.convertData(ctx, v) }
	case election.CommitUpgrade:
		do = func(ctx context.Context) error { return ex.data.commitUpgrade(ctx, v) }
	case election.ReuseData:
		do = func(ctx context.Context) error { return ex.data.reuseData(ctx, v, act) }
	case election.EndUpgrade:
		do = func(ctx context.Context) error { return ex.data.endUpgrade(ctx, act) }
	case election.RestartServer:
		do = func(ctx context.Context) error { return ex.starter.restart(ctx, v, act) }
	default:
		ex.log.Error("internal error: the plan contains an unknown job", zap.String("action", election.ActionText(act)))
		return
	}
	ex.jobs.runJob(election.JobFor(v, act), do)
}

// ownKey is the state of this member's key, members/<name>.
type ownKey struct {
	// value is the last written value. quiet is the same value without WAL positions.
	value, quiet []byte
	lease        election.LeaseID
	// at is the time of the last attempt, and failed its outcome.
	at     election.Instant
	failed bool
}

// ownKeyPause is the minimum interval before a write is repeated that failed or that the store does not show.
const ownKeyPause = time.Second

// publisher writes the member key.
type publisher struct {
	*shared
	steps *stepRunner

	key ownKey
}

// due reports whether the key must be written now, and whether it may be because loop_wait has elapsed. It also
// returns the last written value.
func (pb *publisher) due(v *election.View, quiet []byte) (must, may bool, last []byte) {
	k, ago := &pb.key, pb.rt.Now()-pb.key.at
	if k.failed && ago < ownKeyPause {
		return false, false, k.value
	}
	stored, present := pb.facts.Known.Cluster.Member(v.Self.Name)
	// A write with an unknown outcome may be applied after a newer one.
	missing := !present || stored.Lease != v.Lease || stored.ModRevision > pb.facts.keyRevision
	changed := pb.facts.keyStale || k.lease != v.Lease || !slices.Equal(k.quiet, quiet)
	must = changed || missing && ago > ownKeyPause
	return must, ago >= v.Policy.LoopWait-TickSlack(v.Policy.LoopWait), k.value
}

// publish writes members/<name> when its content has changed (row D-25). Changes of WAL positions alone are written
// once per loop_wait, and an idle cluster writes nothing.
func (pb *publisher) publish(v *election.View) {
	// keep the previous agent process's value until the first observation
	if v.Lease == 0 || !v.Store.Seen || v.Local.At == 0 {
		return
	}
	quiet := pb.server.Describe(v, false)
	must, may, last := pb.due(v, quiet)
	if !must && !may {
		return
	}
	value := pb.server.Describe(v, true)
	if value == nil || !must && slices.Equal(last, value) {
		return
	}
	pb.steps.once(&pb.steps.publish, StoreTimeout, func(ctx context.Context) error {
		res, err := pb.store.Apply(ctx, dcs.PutMember(v.Self.Name, v.Lease, value))
		pb.key.at = pb.rt.Now()
		pb.key.failed = err != nil
		switch {
		case errors.Is(err, dcs.ErrLeaseNotFound):
			pb.ProveNow()
			return nil
		case err == nil:
			pb.key = ownKey{value: value, quiet: quiet, lease: v.Lease, at: pb.key.at}
			pb.facts.keyStale = false
			pb.facts.keyRevision = res.Revision
			pb.Count.Writes.Add(1)
		}
		return err
	})
}

// EligibilityCache holds, by member name, the last report of whether the member will soon be eligible to lead.
type EligibilityCache map[string]cachedEligibility

type cachedEligibility struct {
	vacantSince election.Instant
	report      election.PendingCandidate
}

// Update caches new responses. It marks a member that did not respond, and fills in its last report from the same
// vacancy of the leader key, because a host that is busy with recovery may miss any number of probes.
func (s EligibilityCache) Update(vacantSince election.Instant, replies []election.Probe, responded func(i int) bool) {
	for i := range replies {
		a := &replies[i]
		a.Missed = !responded(i)
		if !a.Missed {
			s[a.Name] = cachedEligibility{vacantSince, a.Pending}
		} else if last := s[a.Name]; vacantSince != 0 && last.vacantSince == vacantSince {
			a.Pending = last.report
		}
	}
}
