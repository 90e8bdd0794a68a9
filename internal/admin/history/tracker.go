package history

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// The start of an outage is the old leader's last commit, provided that it precedes the tracker's own estimate by no
// more than a tolerance. An earlier commit only shows that the cluster was idle.
const (
	observedTolerance = 500 * time.Millisecond
	// expiryTolerance is larger because etcd restarts all leases when it elects a leader of its own.
	expiryTolerance = 5 * time.Second
)

// maxSlots limits the number of slots that a role change names.
const maxSlots = 20

// Tracker derives role changes from the decisions of the local member. Its methods perform no I/O, do not block and are
// safe for concurrent use.
type Tracker struct {
	mu sync.Mutex
	// leader and revision identify the last observed leader key. They are kept while the key is absent.
	leader   string
	revision int64
	outage   outage
	stall    stall
	changes  chan change
	decided  decisions
	// streamed is set once the local server has streamed. Until then, the keys may be those of a dead leader.
	streamed bool

	protection  protection // the last one that was queued
	protections chan protection
	crashed     bool // the server was down without a clean shutdown since then
}

// outage holds what the tracker has observed since the leader last appeared healthy.
type outage struct {
	// estimate is the presumed start. The other instants end a phase. All are zero until they are observed.
	estimate, detected, fenced, elected election.Instant
	expired                             bool // the estimate is derived from the expiry of the lease
	stalled                             bool // the estimate is derived from the report of a stall
	late                                bool // the agent started during the outage
	fencing                             bool // the last decision waited for proof that the old leader cannot commit
	patroni                             bool // the old leader ran Patroni
	request                             election.FailoverRequest
	optime                              pgstate.LSN
	rule                                election.RuleID
}

// stall is the last period in which the leader reported that its server is stalled. It is not part of outage, because a
// leader that has just killed its server can briefly appear healthy.
type stall struct {
	since election.Instant
	ended election.Instant // zero while it is reported
}

func (s *stall) observe(reported bool, now election.Instant) {
	switch {
	case reported && (s.since == 0 || s.ended != 0):
		*s = stall{since: max(1, now-election.StallNotice)}
	case !reported && s.since != 0:
		s.ended = cmp.Or(s.ended, now)
	}
}

// explain extends a change by the stall, if that led to it. The old leader's release names the stall too, but the
// standbys can vote before it is written.
func (s *stall) explain(c *change) {
	if s.since == 0 || c.clean || s.ended != 0 && c.estimate-s.ended > election.StallNotice {
		return
	}
	c.Detail = cmp.Or(c.Detail, "server stalled")
	if c.detected <= c.estimate { // waiting for pgha.stall_timeout is part of the detection
		c.detected = max(c.detected, cmp.Or(s.ended, c.fenced))
	}
	c.estimate, c.stalled = min(c.estimate, s.since), true
}

// change is a role change whose new leader, the local member, may not accept writes yet.
type change struct {
	RoleChange
	outage
	clean bool // the old leader shut down on purpose, so there was nothing to detect
}

// NewTracker returns a Tracker that has observed nothing.
func NewTracker() *Tracker {
	return &Tracker{changes: make(chan change, 8), protections: make(chan protection, 50)}
}

// OutageSince returns the estimated time since which the cluster has had no running leader, or zero if it has one.
func (t *Tracker) OutageSince() election.Instant {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.outage.estimate
}

// takeDecisions returns what has been decided since the previous call.
func (t *Tracker) takeDecisions() decisions {
	t.mu.Lock()
	defer t.mu.Unlock()
	decided := t.decided
	t.decided = decisions{}
	return decided
}

// Observe processes one decision, before it is executed. It returns the name of the leader if this decision is the
// first to find that its key has disappeared without a release.
func (t *Tracker) Observe(v *election.View, p *election.Plan) (lost string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.decided.observe(v, p)
	t.observeProtection(v)
	t.streamed = t.streamed || v.Local.Streaming
	c, self := &v.Store.Cluster, v.Self.Name
	if t.leader == "" && !c.Leader.Present && c.LeaderEpoch.Holder != "" {
		t.leader = c.LeaderEpoch.Holder
		t.revision = c.LeaderEpoch.ModRevision
		t.outage.late = true
	}
	replacing := t.leader != "" && t.leader != self
	switch {
	case replacing && (v.LeaderLease.Held() || c.Leader.Name == self):
		t.observeTakeover(v, p)
	case c.Leader.Present:
		t.observeLeader(v, p)
	case t.leader != "":
		first := t.outage.detected == 0
		t.observeVacancy(v, p)
		if first && replacing && !t.released(c) && !t.outage.late && !t.outage.patroni {
			return t.leader
		}
	}
	return ""
}

// observeLeader handles a view in which the leader key exists and the local member has not just acquired it.
func (t *Tracker) observeLeader(v *election.View, p *election.Plan) {
	c, o := &v.Store.Cluster, &t.outage
	m, registered := c.Member(c.Leader.Name)
	running := m.State == election.StateRunning && !m.RefusesSessions
	unreachable := election.LostLeader(*v) != 0 ||
		v.Local.Freeze.Recorded && v.Local.Freeze.LeaderRevision == c.Leader.ModRevision
	if c.Leader.Name != t.leader || running && !unreachable {
		*o = outage{}
	}
	if c.Leader.Name != t.leader {
		t.stall = stall{}
	}
	t.stall.observe(m.Stalled, v.Now)
	t.leader = c.Leader.Name
	t.revision = c.Leader.ModRevision
	o.patroni = registered && !m.IsPgha()
	if !running {
		o.estimate = cmp.Or(o.estimate, v.Now)
	}
	if election.UnreachableTimedOut(v) {
		o.estimate = cmp.Or(o.estimate, v.Unreachable.Since)
	}
	if unreachable {
		o.estimate, o.detected = cmp.Or(o.estimate, v.LeaderHeartbeat.LastResponseAt, v.Now), cmp.Or(o.detected, v.Now)
	}
	o.observeElection(v, p)
}

// observeVacancy handles a view without a leader key.
func (t *Tracker) observeVacancy(v *election.View, p *election.Plan) {
	c, o := &v.Store.Cluster, &t.outage
	if o.detected == 0 {
		o.detected = cmp.Or(v.Store.Vacancy.Since, v.Now)
		_, registered := c.Member(t.leader) // the member key expires with the same lease
		switch {
		case t.released(c):
			o.fenced = o.detected
			o.detected = cmp.Or(o.estimate, o.detected)
		case o.estimate == 0 && !registered && !o.late:
			o.estimate, o.expired = max(1, o.detected-cmp.Or(c.LeaderEpoch.TTL, v.Policy.TTL)), true
		}
		o.estimate = cmp.Or(o.estimate, o.detected)
	}
	o.observeElection(v, p)
}

// observeElection notes the request, the end of the fencing phase and the rule that tries to acquire the leader key.
func (o *outage) observeElection(v *election.View, p *election.Plan) {
	c := &v.Store.Cluster
	o.optime = c.Status.Optime
	if !c.Failover.ScheduledAt.After(v.Wall) && (c.Leader.Present || !c.Failover.IsZero()) {
		o.request = c.Failover
	}
	if o.fencing {
		o.fenced = v.Now
	}
	switch p.Rule {
	case "race.wait_lease", "freeze.probe", "freeze.freeze", "freeze.wait_server", "freeze.prove", "freeze.vote":
		o.fencing = true
	default:
		o.fencing = false
	}
	for _, action := range p.Actions {
		switch action.(type) {
		case election.AcquireLeader, election.QuorumFailover:
			o.rule = p.Rule
		default:
		}
	}
}

// observeTakeover handles a view in which the local member has received the key of another member. It emits the change
// once the member has a leader lease and the snapshot shows its epoch.
func (t *Tracker) observeTakeover(v *election.View, p *election.Plan) {
	c, o := &v.Store.Cluster, &t.outage
	if o.rule == "" { // a handover
		o.rule, o.fenced = p.Rule, v.Now
		o.estimate = cmp.Or(o.estimate, v.Now)
	}
	if !v.LeaderLease.Held() {
		return
	}
	o.elected = cmp.Or(o.elected, v.Now)
	if c.LeaderEpoch.Holder != v.Self.Name ||
		c.Revision < v.LeaderLease.Revision {
		return
	}
	select {
	case t.changes <- t.describe(v):
	default: // the recorder is stuck, which must not affect the decision loop
	}
	t.leader = v.Self.Name
	t.revision = v.LeaderLease.Revision
	t.outage = outage{}
	t.stall = stall{}
}

// released reports whether the last observed leader gave up its key with its server down.
func (t *Tracker) released(c *election.Cluster) bool {
	return c.Release.Name == t.leader && c.Release.LeaderRevision >= t.revision
}

func (t *Tracker) describe(v *election.View) change {
	c, o := &v.Store.Cluster, t.outage
	epoch := c.LeaderEpoch
	released := t.released(c)
	r := RoleChange{
		Epoch: epoch.Epoch, From: t.leader, To: epoch.Holder, FromTimeline: uint32(epoch.ParentTimeline),
		Cause: LeaderLost, Rule: string(o.rule), LagBytes: pgstate.Behind(o.optime, epoch.LSN),
		Slots: slices.Concat(c.Status.UnmanagedSlots, v.UnprotectedSlots()), SystemID: SystemID(v),
		LostSlots: election.LostSlots(v),
	}
	slices.Sort(r.Slots)
	r.Slots = slices.Compact(r.Slots)
	if len(r.Slots) > maxSlots {
		r.Slots = []string{"*"}
	}
	r.Unproven = epoch.Unproven != 0 && epoch.Unproven >= epoch.ParentTimeline && strings.HasPrefix(r.Rule, quorumRule)
	shutDown := released && c.Release.Checkpoint != 0
	r.Lossless = shutDown && epoch.LSN >= c.Release.Checkpoint
	switch reason := c.Release.Reason; {
	case strings.HasPrefix(r.Rule, "restore."):
		r.Cause, r.Lossless = Restore, false
	case !o.request.IsSwitchover() && o.request.Candidate == r.To:
		r.Cause, r.Requester = ManualFailover, o.request.Requester
	case o.request.IsSwitchover() && (shutDown || o.patroni && !o.expired):
		r.Cause, r.Requester = Switchover, o.request.Requester
	case released && (reason == election.ReleaseAgentStopped || reason == election.ReleaseServerStopped):
		r.Cause = LeaderStopped
	case released:
		r.Cause, r.Detail = LeaderResigned, reason
	}
	if r.Cause != Restore && (o.late || !t.streamed && r.Cause != Switchover) {
		r.Bound = AtLeast
		r.Detail = cmp.Or(r.Detail, "the agent of "+r.To+" did not observe the start of the outage")
	}
	described := change{RoleChange: r, outage: o, clean: r.Cause.Planned() || r.Cause == ManualFailover && shutDown}
	t.stall.explain(&described)
	return described
}

// measure divides the outage that ended at end. lastCommit is the old leader's last replicated commit, or zero.
func (c *change) measure(lastCommit, end election.Instant) {
	tolerance := observedTolerance
	if c.expired || c.stalled {
		tolerance = expiryTolerance
	}
	start := c.estimate
	switch {
	case lastCommit == 0, lastCommit >= c.elected: // the latter means that the old leader's clock is wrong
	case lastCommit >= start-tolerance:
		start, c.Bound = lastCommit, ""
	case c.Bound != "":
		start, c.Bound = lastCommit, AtMost
	}
	// Rounding the boundaries, not the durations, keeps the sum exact.
	at := start.Milliseconds()
	until := func(boundary election.Instant) int64 {
		from := at
		at = max(at, min(boundary, end).Milliseconds())
		return at - from
	}
	p := &c.Phases
	if !c.clean || c.Bound != "" {
		p.DetectMS = until(cmp.Or(c.detected, c.estimate))
	}
	p.FenceMS = until(c.fenced)
	p.ElectMS = until(c.elected)
	p.PromoteMS = until(end)
}
