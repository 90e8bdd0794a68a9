package model

import (
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// effectKind classifies the effect of an action on the model.
type effectKind uint8

const (
	effNothing effectKind = iota
	effProbe
	effCheckLease
	effSend
	effAdopt
	effForget
	effCancel
	effFollow
	effJob
	effFreeze
	effThaw
	effSetSync
	effPromises
	effRelease
)

// effect is a compiled action. It is computed once for each distinct view.
type effect struct {
	kind  effectKind
	txn   ref
	lease leaseID
	rev   revision
	arg   uint8
	epoch uint8
	set   setting
	job   job
}

// planned is a cached decision.
type planned struct {
	plan    election.Plan
	effects []effect
	// wantsProbes is set if the plan requests a round of probes.
	wantsProbes bool
	// immediate is set if an effect takes place at the time of the decision and cannot be delayed.
	immediate bool
	// barred is set if the member reports to its peers that it cannot lead.
	barred bool
	// lost is the revision of the leader key whose holder this member reports as lost.
	lost revision
	// refused is set if the guard rejected the plan.
	refused bool
}

// plan calls the production election.Decide, once for each distinct view.
func (w *world) plan(k viewKey) *planned {
	if p, ok := w.plans[k]; ok {
		return p
	}
	v := w.view(&k)
	w.injectView(&v)
	w.decides++
	p := &planned{plan: election.Decide(v), barred: election.CannotLead(v) != "", lost: revision(election.LostLeader(v))}
	p.refused = p.plan.Rule == "guard.refused" || p.plan.Rule == "decide.none"
	w.injectPlan(&v, &p.plan)
	w.rules[p.plan.Rule]++
	for _, a := range p.plan.Actions {
		e := w.compile(&k, &v, a)
		p.wantsProbes = p.wantsProbes || e.kind == effProbe
		if e.kind != effNothing && e.kind != effProbe {
			p.effects = append(p.effects, e)
			p.immediate = p.immediate || e.kind != effSend && e.kind != effJob && e.kind != effCheckLease
		}
	}
	w.plans[k] = p
	return p
}

// compile converts an action to its effect. It ignores actions that the model does not cover: slots, configuration
// files, checkpoints, bootstrap, commands, and writes of the status and history keys, which no decision may assume to
// be current.
func (w *world) compile(k *viewKey, v *election.View, a election.Action) effect {
	switch a := a.(type) {
	case election.ProbePeers:
		return effect{kind: effProbe}
	case election.CheckLease:
		return effect{kind: effCheckLease, lease: leaseID(a.Lease)}
	case election.AdoptHandOver:
		return effect{kind: effAdopt, rev: revision(a.Revision)}
	case election.ForgetLeader:
		return effect{kind: effForget}
	case election.CancelJob:
		return effect{kind: effCancel}
	case election.Follow:
		return effect{kind: effFollow, arg: plusOne(a.Upstream)}
	case election.FreezeServer:
		return effect{kind: effFreeze, rev: revision(a.LeaderRevision), epoch: uint8(a.Epoch)}
	case election.Thaw:
		return effect{kind: effThaw}
	case election.SetSync:
		return effect{kind: effSetSync, set: packSetting(a.Setting)}
	case election.RequestPromises:
		return effect{kind: effPromises}
	case election.ReleaseLeader:
		return effect{kind: effRelease}
	default: // a job, a transaction, or an action that is not modeled
	}
	if j := w.compileJob(v, a); j.kind != jobNone {
		j.decided = k.snap
		return effect{kind: effJob, job: j}
	}
	if t, ok := w.build(v, a); ok {
		return effect{kind: effSend, txn: w.internTxn(t)}
	}
	return effect{}
}

func (w *world) compileJob(v *election.View, a election.Action) job {
	rev := revision(v.Store.Cluster.Leader.ModRevision)
	switch a := a.(type) {
	case election.StartStandby:
		return job{kind: jobStandby, arg: plusOne(a.Upstream), forRev: rev}
	case election.StartPrimary:
		return job{kind: jobStart, forRev: rev}
	case election.Promote:
		return job{kind: jobPromote, forRev: revision(v.LeaderLease.Revision), set: packSetting(a.Sync)}
	case election.Demote:
		return job{kind: jobDemote, forRev: rev}
	case election.StopServer:
		return job{kind: jobStop, forRev: rev, flag: flag(a.ReleaseAfter)}
	case election.HandOver:
		return job{
			kind: jobHandOver, forRev: revision(v.Store.Cluster.Failover.ModRevision), arg: plusOne(a.Candidate),
			sync: w.keepSync(a.Sync),
		}
	case election.CompareHistory:
		return job{kind: jobCompare, forRev: rev, arg: plusOne(a.Leader)}
	case election.Rewind:
		return job{kind: jobRewind, forRev: rev, arg: plusOne(a.Source)}
	case election.Clone:
		return job{kind: jobClone, forRev: rev, arg: plusOne(a.Source)}
	default:
		return job{}
	}
}

// build creates the transaction for an action with the production builders.
func (w *world) build(v *election.View, a election.Action) (transaction, bool) {
	c, leaderLease := v.Store.Cluster, v.LeaderLease.Revision
	t := transaction{owner: indexOf(v.Self.Name), name: election.ActionText(a)}
	switch a := a.(type) {
	case election.AcquireLeader:
		t.kind, t.next, t.epoch = txnAcquire, uint8(a.LeaderEpoch.NextTimeline), uint8(a.LeaderEpoch.Epoch)
		leaderEpoch := a.LeaderEpoch
		leaderEpoch.Lease = v.Lease
		t.txn = dcs.AcquireLeader(v.Self.Name, v.Lease, c, leaderEpoch, a.Sync)
	case election.QuorumFailover:
		t.kind, t.next, t.epoch = txnQuorumFailover, uint8(a.LeaderEpoch.NextTimeline), uint8(a.LeaderEpoch.Epoch)
		a.LeaderEpoch.Lease = v.Lease
		t.txn = dcs.QuorumFailover(v.Self.Name, v.Lease, c, a)
	case election.CastVote:
		t.kind, t.txn = txnVote, dcs.CastVote(c, a.Vote)
	case election.WithdrawVote:
		t.kind, t.txn = txnWithdraw, dcs.WithdrawVote(v.Self.Name, a.Revision, a.LeaderRevision)
	case election.WriteSync:
		t.kind, t.txn = txnSync, dcs.WriteSync(leaderLease, c.Sync.ModRevision, a.State)
	case election.DeleteSync:
		t.kind, t.txn = txnSync, dcs.DeleteSync(leaderLease, c.Sync.ModRevision)
	case election.OfferLease:
		t.txn = dcs.PutOffer(election.Offer{Name: v.Self.Name, Lease: v.Lease, Incarnation: "1", For: a.For})
	case election.WriteFailsafe:
		t.txn = dcs.WriteFailsafe(leaderLease, c.FailsafeRev, a.Members)
	default:
		var plain bool
		if t.txn, plain = dcs.ForAction(v, a); !plain {
			return t, false
		}
	}
	w.injectTxn(&t)
	return t, true
}

// decide makes one decision for a member and applies its effects.
func (w *world) decide(s *State, i int, status leaderStatus) bool {
	return w.applyPlan(s, i, w.planFor(s, i, status))
}

// acts reports whether a plan has effects or was rejected by the guard.
func (p *planned) acts() bool { return p.refused || len(p.effects) > 0 }

// applyPlan applies the effects of a plan.
func (w *world) applyPlan(s *State, i int, p *planned) bool {
	if p.refused {
		s.broken = uint8(violRefused)
		return true
	}
	for n := range p.effects {
		w.perform(s, i, &p.effects[n])
	}
	return true
}

func (w *world) perform(s *State, i int, e *effect) {
	m := &s.m[i]
	switch e.kind {
	case effCheckLease:
		if m.gap.lease == e.lease {
			// If the lease still exists, the state is unchanged and the check is repeated later.
			if !s.leaseAlive(e.lease) {
				m.gap.gone = uint8(pgstate.Yes)
			}
		}
	case effSend:
		w.send(s, i, e.txn)
	case effAdopt:
		w.adopt(s, i, e.rev)
	case effForget:
		w.drop(s, i)
	case effCancel:
		w.cancelJob(s, i)
	case effFollow:
		w.follow(s, i, e.arg)
	case effJob:
		if m.job.kind == jobNone {
			m.job = e.job
			if w.immediate(s, e.job.kind) {
				w.jobStep(s, i)
			}
		}
	case effFreeze:
		w.freeze(s, i, e.epoch, e.rev)
	case effThaw:
		w.thaw(s, i)
	case effSetSync:
		w.changeSync(s, i, e.set)
	case effPromises:
		if m.round.active == 0 && w.spend(s, budRounds) {
			m.round = round{active: 1}
		}
	case effRelease:
		w.startRelease(s, i)
	default: // handled by a separate step
	}
}

// send submits a transaction, unless an identical one is in flight or has just completed.
func (w *world) send(s *State, i int, t ref) {
	m, tx := &s.m[i], w.txn(t)
	free := -1
	for n := range m.req {
		r := &m.req[n]
		switch {
		case r.status == reqNone:
			free = n
		case w.txn(r.txn).name == tx.name, r.status != reqEcho && w.exclude(w.txn(r.txn), tx):
			return
		case r.status == reqEcho && free < 0:
			free = n
		}
	}
	if free < 0 {
		w.truncated["requests in flight"]++
		return
	}
	if tx.kind == txnAcquire || tx.kind == txnQuorumFailover {
		// The lease is renewed immediately before a key is attached to it.
		if !s.leaseAlive(m.lease) || m.lease == 0 {
			return
		}
		s.leases[i].age[m.lease.generation()] = fresh
		m.racing = 1
	}
	if tx.kind == txnVote {
		if !w.spend(s, budVote) {
			return
		}
		m.voteSent = 1
	}
	if syncRev := w.content(m.snap).sync.seen(); tx.kind == txnSync && (m.writing == 0 || m.syncRev != syncRev) {
		m.writing, m.syncRev = 1, syncRev
	}
	m.req[free] = request{txn: t, status: reqSent}
}

// exclude reports whether two transactions must not be in flight together. This applies to votes and withdrawals: the
// response to an older withdrawal could be mistaken for the withdrawal of a newer vote.
func (w *world) exclude(a, b *transaction) bool {
	about := func(t *transaction) bool { return t.kind == txnVote || t.kind == txnWithdraw }
	return about(a) && about(b) && w.cfg.Bug != BugVotesOverlap
}

// adopt adopts a leader key that is attached to the member's lease, after verifying it in the store.
func (w *world) adopt(s *State, i int, rev revision) {
	m, l := &s.m[i], w.content(s.store).leader
	if w.cfg.Bug == BugStaleLease && int(l.name) == i+1 {
		l.lease = m.lease // match by value
	}
	if l.rev != rev || l.lease != m.lease || m.lease == 0 || !s.leaseAlive(l.lease) {
		return
	}
	if m.giving != 0 {
		return // the outcome of a release or handover is still unknown
	}
	s.leases[i].age[l.lease.generation()] = fresh
	m.leaderLease = leaderLease{rev: rev, lease: l.lease, promised: expired}
	if r := w.content(m.snap).leaderEpoch; int(r.holder) == i+1 {
		m.leaderLease.next = r.next
	}
	w.arm(s, i)
}

// arm arms the fencer with the current leader lease.
func (w *world) arm(s *State, i int) bool {
	m := &s.m[i]
	a := min(m.leaderLease.age, m.leaderLease.promised)
	if a >= fenceDue {
		return false
	}
	m.tok = token{armed: 1, rev: m.leaderLease.rev, lease: m.leaderLease.lease, age: a}
	return true
}

// drop discards the leader lease. The fencer refuses to disarm while the server may be writable.
func (w *world) drop(s *State, i int) {
	m := &s.m[i]
	m.leaderLease = leaderLease{promised: expired}
	if w.cfg.Bug == BugReleaseForgotten {
		m.giving = 0
	}
	if m.server == serverDown || m.server == serverStandby || w.cfg.Bug == BugDisarmEarly || w.cfg.Bug == BugDownEarly {
		m.tok = token{}
	}
}

func (s *State) leaseAlive(l leaseID) bool {
	return l != 0 && s.leases[l.member()].alive&(1<<l.generation()) != 0
}

// startRelease disarms the fencer and then sends the transaction that releases the leader key.
func (w *world) startRelease(s *State, i int) {
	m := &s.m[i]
	if m.leaderLease.rev == 0 || m.giving != 0 || m.server != serverDown && w.cfg.Bug != BugDownEarly {
		return
	}
	rec := election.Release{Name: nameOf(i), Reason: "released"}
	var status *election.Status
	if m.clean != 0 {
		rec.Checkpoint, rec.Timeline = lsnOf(m.wal.n), pgstate.Timeline(m.wal.timeline())
		st := dcs.WithOptime(w.content(m.snap).cluster().Status, lsnOf(m.wal.n))
		status = &st
	}
	t := transaction{
		kind: txnRelease, owner: i, name: "release leader",
		txn: dcs.ReleaseLeader(int64(m.leaderLease.rev), rec, status),
	}
	m.tok = token{}
	m.giving, m.gave = 1, m.leaderLease.rev
	w.send(s, i, w.internTxn(t))
}

// immediate reports whether a job can be merged with its decision, which is possible because decisions may be made at
// any time. Jobs that make a server writable or destroy data remain separate steps if a relevant event can occur
// between the decision and its effect.
func (w *world) immediate(s *State, k jobKind) bool {
	switch k {
	case jobStandby, jobCompare, jobDemote:
		return true
	case jobStart, jobPromote, jobRewind, jobClone:
		return !w.cfg.Clock && s.left[budLeaderEpochs] == 0 && s.left[budAgentKill] == 0
	default:
		return false
	}
}
