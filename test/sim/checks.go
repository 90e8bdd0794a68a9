package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
)

// Names of the invariants. The model checker uses the same I-numbers (test/model/doc.go).
const (
	OneLeaderEpoch     = "I-01 one leader per epoch"
	TimeFence          = "I-02 time fence"
	OneWriter          = "I-03 disjoint writers"
	NoCommitLost       = "I-04 no acknowledged commit is lost"
	LagBound           = "I-04 loss beyond maximum_lag_on_failover"
	ArmedFirst         = "I-12 arm before writable"
	DownIsDown         = "I-13 no process survives a down report"
	NoStandbyWrites    = "no writes in a standby cluster"
	OneHealthy         = "I-14 health disjoint"
	ExpiryRelease      = "I-16 expiry or release"
	OneHistory         = "I-17 unique histories"
	NoGuess            = "I-18 no unverified rewind or clone"
	GuardAccepts       = "guard: no plan is refused"
	PendingAwaited     = "I-19 no commit is lost that a pending candidate has"
	NoVisibleRowLost   = "I-21 no row that clients could read is lost"
	NoUncheckedWAL     = "I-20 no standby receives unchecked WAL from a former primary"
	SlotSkipsNothing   = "I-22 a logical slot consumer skips no change"
	NoNeedlessDemotion = "L2 no demotion right after a renewal"
	Liveness           = "L1 one writable primary, all members streaming"
)

// Violation describes a violated invariant.
type Violation struct {
	Check  string
	At     time.Duration
	Node   string
	Detail string
}

func (v Violation) String() string {
	return fmt.Sprintf("%s violated at %s on %s: %s", v.Check, v.At.Round(time.Millisecond), v.Node, v.Detail)
}

// ack is a commit that was acknowledged to a client.
type ack struct {
	rec  record
	node int
	at   time.Duration
}

// epochKind describes how the current holder acquired the leader key.
type epochKind uint8

const (
	epochFirst epochKind = iota // the first leader, or the same member again
	epochRace
	epochHandOver
	epochReattach
	epochVotes
)

// checks verifies the invariants. Unlike any simulated process, it has access to true time and to all nodes.
type checks struct {
	*World
	acks []ack // acknowledged commits that have not been lost, oldest first
	// State of the leader key.
	holder  string
	lastMod int64
	kind    epochKind
	epoch   uint64
	// named is set if an operator's request chose the holder, and manual if that request was a manual failover.
	named, manual bool
	byTime        bool  // the key was acquired in asynchronous mode, or after Patroni held it
	patroni       int64 // revision of the last leader key written by Patroni
	optime        pgstate.LSN
	// status is the revision of the status key at the last leader change. fork is the position at which the last
	// promoted leader left the previous timeline, with the status revision at that time.
	status int64
	fork   struct {
		tl     pgstate.Timeline
		at     pgstate.LSN
		status int64
	}
	shown ack // end of WAL at promotion of the last primary that received clients
	sync  syncChecks
}

// deadlineSlack is how long a server may outlive its deadline: the backup fencer acts slightly later, and killing takes
// time. The safety margin covers this delay.
const deadlineSlack = 200 * time.Millisecond

// writable checks a server whose writability may have changed.
func (c *checks) writable(n *node) {
	if !n.pg.canAck() {
		return
	}
	if c.remoteHasWrites && !c.votedOut(n) && !c.exempt(n) {
		c.fail(NoStandbyWrites, n, "%s can acknowledge commits", n.name)
	}
	for _, o := range c.nodes {
		if o != n && o.pg.canAck() && !c.votedOut(n) && !c.votedOut(o) && !c.exempt(n) && !c.exempt(o) {
			c.fail(OneWriter, n, "%s and %s can both acknowledge commits", n.name, o.name)
		}
	}
	c.armed(n)
}

func (c *checks) armed(n *node) {
	m := n.fencer.mem
	switch {
	case c.exempt(n):
	case !m.Armed && !n.fencer.busy:
		c.fail(ArmedFirst, n, "the server is writable and the fencer is not armed")
	case m.Armed && n.now() > max(m.Token.Until, n.fencer.longest)+deadlineSlack:
		c.fail(TimeFence, n, "the server is writable %s after its deadline", n.now()-m.Token.Until)
	}
}

// deadline checks that a deadline which the fencer has just accepted precedes the earliest time at which another member
// can acquire the key.
func (c *checks) deadline(n *node, t real.Token) {
	s := c.store
	k, ok := s.get(dcs.KeyLeader)
	if !ok || k.ModRevision != t.LeaderRevision {
		return
	}
	i := s.leaseAt(k.Lease)
	if i < 0 || !s.up || c.exempt(n) {
		return
	}
	if at, end := n.trueAt(t.Until), s.lease[i].expires; at+deadlineSlack/2 > end && !c.promisedAll(n, at) {
		c.fail(TimeFence, n, "the deadline is %s after the lease expiry", at-end)
	}
}

// leaderKey is called for every change of the leader key, when the store commits it.
func (c *checks) leaderKey(before dcs.KV, had bool, after dcs.KV, has bool) {
	switch {
	case !has:
		c.note(-1, "leader key of %s (revision %d) was deleted", before.Value, before.ModRevision)
	case after.Lease == 0:
		c.note(-1, "an operator writes %s into the leader key", after.Value)
	default:
		c.newHolder(had, after)
	}
}

// newHolder checks a leader key written by an agent. had reports whether it replaced an existing key.
func (c *checks) newHolder(had bool, after dcs.KV) {
	s := c.store
	leaderEpoch := s.decoded().LeaderEpoch
	name, last, ended := string(after.Value), c.holder, c.lastMod
	n := c.node(name)
	if n != nil {
		name = n.name // a delayed write from a previous incarnation may use an old name
	}
	c.note(-1, "leader key: %s at revision %d, epoch %d", name, after.ModRevision, leaderEpoch.Epoch)
	switch {
	case last == "", !had && last == name && s.votes == nil:
		c.kind = epochFirst
	case had && last == name:
		c.kind = epochReattach
	case s.votes != nil:
		c.kind = epochVotes
	case had:
		c.kind = epochHandOver
		c.HandOvers++
	default:
		c.kind = epochRace
		c.Failovers++
	}
	if c.kind != epochReattach && leaderEpoch.Epoch <= c.epoch && c.epoch != 0 {
		c.fail(OneLeaderEpoch, n, "epoch %d follows epoch %d", leaderEpoch.Epoch, c.epoch)
	}
	if after.ModRevision <= c.lastMod {
		c.fail(OneLeaderEpoch, n, "leader revision %d follows %d", after.ModRevision, c.lastMod)
	}
	c.sync.holders[after.ModRevision] = name
	previousEpoch := c.epoch
	c.holder, c.lastMod, c.epoch = name, after.ModRevision, leaderEpoch.Epoch
	c.sync.leaderEpochs[name] = leaderEpoch.Epoch
	c.optime, c.status = s.decoded().Status.Optime, s.decoded().Status.ModRevision
	if c.fork.status == c.status && n != nil && n.disk.on(c.fork.tl) {
		c.optime = min(c.optime, c.fork.at) // no position was published for that timeline
	}
	if c.kind == epochRace || c.kind == epochVotes {
		c.byTime = c.kind == epochRace && (!c.sync.on || ended == c.patroni)
		f := s.decoded().Failover
		c.named = f.Candidate == name
		c.manual = c.named && !f.IsSwitchover() && c.kind == epochRace
		if c.manual && n != nil && n.pg.canAck() {
			n.pg.leaderEpoch = leaderEpoch.Epoch // the operator chose an outdated primary and accepts its state
			if missing, _, _ := c.forget(&n.disk); missing > 0 {
				c.note(n.index, "this discards %d acknowledged commits", missing)
			}
		}
	}
	c.acceptedRestore(n, after.ModRevision)
	c.revertedUpgrade(n, after.ModRevision)
	c.currentVersion(n, "acquires the leader key")
	c.leadsStandbys(n)
	if c.kind == epochVotes {
		c.quorumFailover(n, previousEpoch)
		return
	}
	if c.kind == epochRace {
		c.outside(n, *s.decoded(), ended)
	}
	for _, o := range c.nodes {
		if o.name != name && o.pg.canAck() && !c.votedOut(o) && !c.exempt(o) {
			c.fail(ExpiryRelease, n, "%s becomes the holder while %s can acknowledge commits", name, o.name)
		}
	}
}

// primary checks a server that was just promoted or restarted as a primary.
func (c *checks) primary(n *node, promoted bool) {
	if n.pg.local {
		return
	}
	d := &n.disk
	n.pg.leaderEpoch, n.pg.began = c.sync.leaderEpochs[n.name], d.wal[len(d.wal)-1]
	c.leadsAfterRestore(n)
	c.crossing(n)
	before := d.end()
	if promoted {
		c.uncheckedWAL(n)
		before = d.hist[len(d.hist)-1].Switch
		c.fork.tl, c.fork.at, c.fork.status = d.tl, before, c.status
	}
	if c.votedOut(n) {
		return // a deposed leader that has not noticed yet; its commits block forever
	}
	if n.name != c.holder && c.exempt(n) {
		return // it was starting or promoting when the pause began, so the operator is responsible
	}
	if s := c.shown; s.rec.id != 0 && !d.holds(s.rec) {
		if c.shown = (ack{}); c.guaranteed(s) {
			c.fail(NoVisibleRowLost, n, "leads without rows that clients could read on %s at %s", c.nodes[s.node].name,
				line(s.at))
		}
	}
	missing, first, broken := c.forget(d)
	if missing == 0 {
		return
	}
	c.note(n.index, "%d acknowledged commits are missing, the first from %s at %s", missing, c.nodes[first.node].name,
		line(first.at))
	if promoted && c.kind == epochRace && !c.named {
		c.offered(n, first.rec)
	}
	switch {
	case broken && promoted:
		c.fail(NoCommitLost, n, "%d commits that were acknowledged by a synchronous cluster are lost", missing)
	case c.manual && n.name == c.holder: // the operator chose an outdated primary and accepts its state
	case !promoted:
		c.fail(NoCommitLost, n, "a start in place lost %d acknowledged commits", missing)
	case c.kind == epochHandOver:
		c.fail(NoCommitLost, n, "a switchover lost %d acknowledged commits", missing)
	case !c.named && before+pgstate.LSN(c.cfg.MaximumLag) < c.optime:
		c.fail(LagBound, n, "the new primary ends at %s, the last known position was %s", before, c.optime)
	}
}

// noteOffers records the members that had reported to be eligible soon when n acquired the key by lease expiry without
// waiting the full time for them.
func (c *checks) noteOffers(n *node, v *election.View) {
	n.offers = nil
	gap, rel := v.Store.Vacancy, v.Store.Cluster.Release
	released := rel.LeaderRevision != 0 && (gap.Revision == 0 || rel.LeaderRevision == gap.Revision)
	if v.Now-gap.Since >= v.Policy.TTL || released && rel.Reason != election.ReasonAbandoned ||
		!v.Store.Cluster.Failover.IsZero() {
		return
	}
	for _, p := range n.agent.Probes().Responses {
		if p.Pending.Expected {
			n.offers = append(n.offers, c.node(p.Name))
		}
	}
}

// offered fails if one of those members had, at the time of its response, a commit that the new leader lacks. WAL that
// the member received later does not count.
func (c *checks) offered(n *node, lacks record) {
	for _, o := range n.offers {
		if lacks.end <= n.probedLSN[o] && o.disk.holds(lacks) {
			c.fail(PendingAwaited, n, "%s leads without a commit of %s, which had reported to be eligible soon", n.name,
				o.name)
		}
	}
}

// forget drops the acknowledged commits that a new leader's WAL lacks. It returns their number, the oldest one, and
// whether synchronous mode guaranteed any of them.
func (c *checks) forget(d *disk) (missing int, first ack, broken bool) {
	for i := len(c.acks) - 1; i >= 0 && !d.holds(c.acks[i].rec); i-- {
		missing++
		first = c.acks[i]
		broken = broken || c.guaranteed(first)
	}
	c.acks = c.acks[:len(c.acks)-missing]
	c.Lost += missing
	return missing, first, broken
}

// acked records a commit that was acknowledged to a client.
func (c *checks) acked(n *node, r record) {
	c.Acked++
	c.outOfService(n, "acknowledges a commit")
	c.currentVersion(n, "acknowledges a commit")
	secondPrimary := n.name != c.holder && c.exempt(n) && (c.manual || c.byTime || n.pg.sync.setting.Wait == 0)
	if !secondPrimary { // a second primary during a pause is the operator's responsibility
		if !slices.Contains(c.restores.unreported, r) {
			c.acks = append(c.acks, ack{r, n.index, c.now})
		}
		c.above(n, r)
	}
	c.armed(n)
	c.mix(r.id)
}

// A standby may receive WAL from a former leader briefly after its agent has seen the new leader. The grace period is
// longer after a server start, which may have been requested earlier, with the old configuration files.
const (
	staleWALGrace           = 500 * time.Millisecond
	staleWALGraceAfterStart = 5 * time.Second
)

// cascaded checks WAL that one standby sends to another. If the leader has diverged from that WAL, both standbys
// diverge.
func (c *checks) cascaded(n, from *node, last record) {
	leader, a := c.node(c.holder), n.agent
	if !c.cfg.Prompt || leader == nil || leader == from || leader == n || a == nil || from.pg.state != srvStandby ||
		c.exempt(n) || leader.disk.end() < last.end || leader.disk.holds(last) {
		return
	}
	if a.alive && !a.halted() && a.Known.Cluster.Leader.Name == c.holder && a.now()-a.leaderSince > staleWALGrace &&
		c.now-n.pg.since > staleWALGraceAfterStart {
		c.fail(NoUncheckedWAL, n, "%s receives WAL from %s that %s lacks, although it has been the leader for %s",
			n.name, from.name, leader.name, a.now()-a.leaderSince)
	}
}

// released checks that the successor has all WAL when a stopping leader releases the key while its archiver is still
// running. The check does not apply if the leader has already lost the key.
func (c *checks) released(n, successor *node) {
	if last := n.disk.wal[len(n.disk.wal)-1]; c.holder == n.name && !successor.disk.holds(last) {
		c.fail(NoCommitLost, n, "%s releases the leader key, but %s lacks the end of its WAL", n.name, successor.name)
	}
}

// uncheckedWAL is called at a promotion. It fails if a member has WAL that the new leader lacks and that a former
// primary served before its history was compared.
func (c *checks) uncheckedWAL(leader *node) {
	for _, n := range c.nodes {
		lent := n.uncheckedWAL
		n.uncheckedWAL = record{}
		if n != leader && lent.id != 0 && n.disk.holds(lent) && !leader.disk.holds(lent) {
			c.fail(NoUncheckedWAL, n, "%s has WAL from a former primary that the leader %s lacks", n.name, leader.name)
		}
	}
}

// sameHistory checks that a standby's WAL is a prefix of its upstream's WAL.
func (c *checks) sameHistory(n, up *node) bool {
	if n.disk.prefixOf(&up.disk) {
		return true
	}
	c.fail(OneHistory, n, "%s streams from %s across a divergence (timelines %d and %d, %s and %s)", n.name, up.name,
		n.disk.tl, up.disk.tl, n.disk.end(), up.disk.end())
	return false
}

// destroy checks a data directory that is about to be rewound or replaced by a clone of src.
func (c *checks) destroy(n, src *node, what string) {
	if n.disk.kind != election.DataCluster {
		return
	}
	c.keptIntact(n, what)
	for _, a := range slices.Backward(c.acks) {
		if !n.disk.holds(a.rec) {
			continue
		}
		if !src.disk.holds(a.rec) {
			c.fail(NoGuess, n, "%s of %s from %s would drop a commit that was acknowledged at %s", what, n.name,
				src.name, line(a.at))
		}
		// Both nodes have this record, so they also have all earlier ones.
		break
	}
	if src.disk.kind != election.DataCluster {
		c.fail(NoGuess, n, "%s of %s from %s, which has no complete data directory", what, n.name, src.name)
	}
	if c.holder == n.name && n.pg.canAck() {
		c.fail(NoGuess, n, "%s of the leader's data directory", what)
	}
}

// reportedDown checks that a server which the fencer reports as down has no processes.
func (c *checks) reportedDown(n *node) {
	if n.pg.open || n.pg.running() {
		c.fail(DownIsDown, n, "the server is reported down while it has processes")
	}
}

// seenDown checks a server that the agent considers down. The server may be running if the agent's start request is
// still pending, or if a previous incarnation of the agent started it.
func (c *checks) seenDown(a *agent) {
	if pg := &a.n.pg; pg.running() && !a.Fencer.Starting() && a.n.fencer.agent == a &&
		c.now-pg.since > 100*time.Millisecond {
		c.fail(DownIsDown, a.n, "the agent considers a running server down")
	}
}

// healthy reports whether /primary of a node currently returns 200.
func (c *checks) healthy(n *node) bool {
	a := n.agent
	if a == nil || !a.alive || a.halted() || !n.power {
		return false
	}
	// An agent that has not seen the end of a pause does not expect a quorum failover either.
	return !a.set.Pause && a.serveUntil() > a.now()
}

// health checks that at most one node passes the /primary health check.
func (c *checks) health(n *node) {
	if !c.healthy(n) {
		return
	}
	for _, o := range c.nodes {
		if o != n && c.healthy(o) {
			c.fail(OneHealthy, n, "/primary returns 200 on both %s and %s", n.name, o.name)
		}
	}
	if n.pg.canAck() && n.pg.began != c.shown.rec {
		c.shown = ack{n.pg.began, n.index, c.now}
	}
}

// plan checks the result of a decision.
func (c *checks) plan(n *node, v *election.View, p election.Plan) {
	if age := v.Now - v.LeaderLease.Sent; p.Rule == "lease.expiring" && age < v.LeaderLease.TTL/3 {
		c.fail(NoNeedlessDemotion, n, "demotes although the leader lease was renewed %s ago for %s", age, v.LeaderLease.TTL)
	}
	if p.Rule == "race.acquire" {
		c.noteOffers(n, v)
	}
	if p.Rule == "guard.refused" || p.Rule == "decide.none" {
		c.fail(GuardAccepts, n, "%s", p.Reason)
	}
}

// unconverged returns the reason why the cluster is not fully operational, or "" if it is.
func (c *checks) unconverged() string {
	if c.remoteHasWrites {
		return c.unconvergedStandby()
	}
	var primary *node
	for _, n := range c.nodes {
		if n.pg.canAck() {
			primary = n
		}
	}
	if primary == nil {
		return "no writable primary"
	}
	k, ok := c.store.get(dcs.KeyLeader)
	if !ok || string(k.Value) != primary.name {
		return fmt.Sprintf("%s is writable, but the leader key contains %q", primary.name, k.Value)
	}
	for _, n := range c.nodes {
		if n == primary {
			continue
		}
		if n.pg.state != srvStandby || n.pg.stream == nil || n.pg.stream.closed {
			return n.name + " is not streaming"
		}
		if !c.streamsFrom(n, primary) {
			return "the primary's WAL does not reach " + n.name
		}
		if end := primary.disk.end(); n.disk.end()+1_000_000 < end {
			return n.name + " has not caught up"
		}
	}
	for _, n := range c.nodes {
		if n.refusesSessions() {
			return n.name + " refuses new sessions"
		}
	}
	if why := c.settled(primary); why != "" {
		return why
	}
	if len(c.acks) == 0 || c.now-c.acks[len(c.acks)-1].at > 5*time.Second {
		return "no recent commit was acknowledged"
	}
	if !c.healthy(primary) {
		return primary.name + " fails its health check"
	}
	return ""
}
