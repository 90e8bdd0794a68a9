package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
)

// Names of the invariants. The I-numbers are those of docs/safety.md.
const (
	OneLeaderEpoch = "I-01 one authority"
	TimeFence      = "I-02 time fence"
	OneWriter      = "I-03 disjoint writers"
	NothingLost    = "I-04 nothing acknowledged is lost"
	LagBound       = "I-04 loss beyond maximum_lag_on_failover"
	ArmedFirst     = "I-12 arm before writable"
	DownIsDown     = "I-13 down is down"
	NobodyWrites   = "nobody writes in a standby cluster"
	OneHealthy     = "I-14 health disjoint"
	ExpiryRelease  = "I-16 expiry or release"
	OneHistory     = "I-17 unique histories"
	NoGuess        = "I-18 no destruction on a guess"
	GuardSilent    = "guard: no plan is refused"
	NotGivenUp     = "I-19 nothing is given up that somebody is about to bring"
	NothingShown   = "I-21 nothing that clients were shown is lost"
	NotLedAstray   = "I-20 nobody takes log from a former primary that was not compared"
	ReadsOn        = "I-22 the reader of a logical slot skips nothing"
	NoNeedless     = "L2 no demotion right after a proof"
	Lively         = "L1 one writable primary, all members streaming"
)

// Violation is a broken invariant.
type Violation struct {
	Check string
	At    time.Duration
	Node  string
	What  string
}

func (v Violation) String() string {
	return fmt.Sprintf("%s violated at %s on %s: %s", v.Check, v.At.Round(time.Millisecond), v.Node, v.What)
}

// ack is a commit that a client was told of.
type ack struct {
	rec  record
	node int
	at   time.Duration
}

// epochKind says how the present holder of the leader key came to it.
type epochKind uint8

const (
	epochFirst epochKind = iota // nobody led before, or the same member
	epochRace
	epochHandOver
	epochRehang
	epochVotes
)

// checks watches the world for broken invariants. It sees true time and all nodes at once, which nobody in the world does.
type checks struct {
	*World
	acks []ack // the acknowledged commits that are not lost, oldest first
	// The leader key.
	holder  string
	lastMod int64
	kind    epochKind
	epoch   uint64
	// The holder was named by an operator: in any request, or in a failover by hand.
	named, byHand bool
	byTime        bool  // it took the key of a cluster that was not synchronous (any more), or after a Patroni
	patroni       int64 // the revision of the last leader key that a Patroni wrote
	optime        election.LSN
	// status is the revision of the status key at the last takeover, fork where the last leader that was
	// promoted left the older timeline, with the status that was known when it took over.
	status int64
	fork   struct {
		tl     election.Timeline
		at     election.LSN
		status int64
	}
	shown ack // the end of the last log by which a server became a primary that clients were sent to
	sync  syncChecks
}

// deadlineSlack is how long after T a server may still be there: the second strikes a little later,
// and killing takes its time. The margin covers it.
const deadlineSlack = 200 * time.Millisecond

// writable looks at a server whose writability may have changed.
func (c *checks) writable(n *node) {
	if !n.pg.canAck() {
		return
	}
	if c.handed && !c.votedOut(n) && !c.handsOff(n) {
		c.fail(NobodyWrites, n, "%s can acknowledge commits", n.name)
	}
	for _, o := range c.nodes {
		if o != n && o.pg.canAck() && !c.votedOut(n) && !c.votedOut(o) && !c.handsOff(n) && !c.handsOff(o) {
			c.fail(OneWriter, n, "%s and %s can both acknowledge commits", n.name, o.name)
		}
	}
	c.armed(n)
}

func (c *checks) armed(n *node) {
	m := n.fencer.mem
	switch {
	case c.handsOff(n):
	case !m.Armed && !n.fencer.busy:
		c.fail(ArmedFirst, n, "the server is writable and the fencer is not armed")
	case m.Armed && n.now() > max(m.Token.Until, n.fencer.longest)+deadlineSlack:
		c.fail(TimeFence, n, "the server is writable %s after its deadline", n.now()-m.Token.Until)
	}
}

// deadline looks at a deadline that the fencer has just taken over: it must lie before the moment
// at which the store may give the key to another.
func (c *checks) deadline(n *node, t real.Token) {
	s := c.store
	k, ok := s.get(dcs.KeyLeader)
	if !ok || k.ModRevision != t.LeaderRevision {
		return
	}
	i := s.leaseAt(k.Lease)
	if i < 0 || !s.up || c.handsOff(n) {
		return
	}
	if at, end := n.trueAt(t.Until), s.lease[i].expires; at+deadlineSlack/2 > end && !c.promisedAll(n, at) {
		c.fail(TimeFence, n, "the deadline lies %s after the end of the lease", at-end)
	}
}

// leaderKey sees every change of the leader key, in the store, at the moment it is true.
func (c *checks) leaderKey(before dcs.KV, had bool, after dcs.KV, has bool) {
	switch {
	case !has:
		c.note(-1, "leader key of %s (revision %d) is gone", before.Value, before.ModRevision)
	case after.Lease == 0:
		c.note(-1, "an operator writes %s into the leader key", after.Value)
	default:
		c.newHolder(had, after)
	}
}

// newHolder looks at a leader key that an agent wrote. Had: it took the place of another.
func (c *checks) newHolder(had bool, after dcs.KV) {
	s := c.store
	leaderEpoch := s.decoded().LeaderEpoch
	name, last, ended := string(after.Value), c.holder, c.lastMod
	n := c.node(name)
	if n != nil {
		name = n.name // a late write of an earlier life may bear an earlier name
	}
	c.note(-1, "leader key: %s at revision %d, epoch %d", name, after.ModRevision, leaderEpoch.Epoch)
	switch {
	case last == "", !had && last == name && s.votes == nil:
		c.kind = epochFirst
	case had && last == name:
		c.kind = epochRehang
	case s.votes != nil:
		c.kind = epochVotes
	case had:
		c.kind = epochHandOver
		c.HandOvers++
	default:
		c.kind = epochRace
		c.Failovers++
	}
	if c.kind != epochRehang && leaderEpoch.Epoch <= c.epoch && c.epoch != 0 {
		c.fail(OneLeaderEpoch, n, "epoch %d follows epoch %d", leaderEpoch.Epoch, c.epoch)
	}
	if after.ModRevision <= c.lastMod {
		c.fail(OneLeaderEpoch, n, "leader revision %d follows %d", after.ModRevision, c.lastMod)
	}
	c.sync.holders[after.ModRevision] = name
	epoched := c.epoch
	c.holder, c.lastMod, c.epoch = name, after.ModRevision, leaderEpoch.Epoch
	c.sync.leaderEpochs[name] = leaderEpoch.Epoch
	c.optime, c.status = s.decoded().Status.Optime, s.decoded().Status.ModRevision
	if c.fork.status == c.status && n != nil && n.disk.on(c.fork.tl) {
		c.optime = min(c.optime, c.fork.at) // nothing was published of that timeline
	}
	if c.kind == epochRace || c.kind == epochVotes {
		c.byTime = c.kind == epochRace && (!c.sync.on || ended == c.patroni)
		f := s.decoded().Failover
		c.named = f.Candidate == name
		c.byHand = c.named && !f.IsSwitchover() && c.kind == epochRace
		if c.byHand && n != nil && n.pg.canAck() {
			n.pg.leaderEpoch = leaderEpoch.Epoch // an operator brings back a server that was left behind, as it is
			if missing, _, _ := c.forget(&n.disk); missing > 0 {
				c.note(n.index, "%d acknowledged commits are given up by that", missing)
			}
		}
	}
	c.leadsStandbys(n)
	if c.kind == epochVotes {
		c.tookOver(n, epoched)
		return
	}
	if c.kind == epochRace {
		c.outside(n, *s.decoded(), ended)
	}
	for _, o := range c.nodes {
		if o.name != name && o.pg.canAck() && !c.votedOut(o) && !c.handsOff(o) {
			c.fail(ExpiryRelease, n, "%s becomes the holder while %s can acknowledge commits", name, o.name)
		}
	}
}

// primary looks at a server that has just left recovery, or was started again as the primary.
func (c *checks) primary(n *node, promoted bool) {
	if n.pg.local {
		return
	}
	d := &n.disk
	n.pg.leaderEpoch, n.pg.began = c.sync.leaderEpochs[n.name], d.wal[len(d.wal)-1]
	c.crossing(n)
	before := d.end()
	if promoted {
		c.astray(n)
		before = d.hist[len(d.hist)-1].Switch
		c.fork.tl, c.fork.at, c.fork.status = d.tl, before, c.status
	}
	if c.votedOut(n) {
		return // a leader that does not know yet that it is none: its commits wait for ever
	}
	if n.name != c.holder && c.handsOff(n) {
		return // it was starting, or being promoted, when the cluster was paused, and is the operator's who did that
	}
	if s := c.shown; s.rec.id != 0 && !d.holds(s.rec) {
		if c.shown = (ack{}); c.promisedToLast(s) {
			c.fail(NothingShown, n, "leads without rows that clients were shown on %s at %s", c.nodes[s.node].name, line(s.at))
		}
	}
	missing, first, broken := c.forget(d)
	if missing == 0 {
		return
	}
	c.note(n.index, "%d acknowledged commits are missing, the first from %s at %s", missing, c.nodes[first.node].name, line(first.at))
	if promoted && c.kind == epochRace && !c.named {
		c.offered(n, first.rec)
	}
	switch {
	case broken && promoted:
		c.fail(NothingLost, n, "%d commits that were acknowledged by a synchronous cluster are lost", missing)
	case c.byHand && n.name == c.holder: // an operator brought back a server that was left behind, as it is
	case !promoted:
		c.fail(NothingLost, n, "a start in place lost %d acknowledged commits", missing)
	case c.kind == epochHandOver:
		c.fail(NothingLost, n, "a switchover lost %d acknowledged commits", missing)
	case !c.named && before+election.LSN(c.cfg.MaximumLag) < c.optime:
		c.fail(LagBound, n, "the new primary ends at %s, the last known position was %s", before, c.optime)
	}
}

// noteOffers keeps who has told a member that takes the key by time that it could lead soon, and was not given the time for it.
func (c *checks) noteOffers(n *node, v *election.View) {
	n.offers = nil
	gap, rel := v.Store.Vacancy, v.Store.Cluster.Release
	released := rel.LeaderRevision != 0 && (gap.Revision == 0 || rel.LeaderRevision == gap.Revision)
	if v.Now-gap.Since >= 5*time.Second || v.Now-gap.Since >= v.Policy.TTL || released || !v.Store.Cluster.Failover.IsZero() {
		return
	}
	for _, p := range n.agent.Probes.Answers {
		if p.Soon.Expected {
			n.offers = append(n.offers, c.node(p.Name))
		}
	}
}

// offered looks whether one of these had a commit then that the new leader lacks. What it received after that it could not tell.
func (c *checks) offered(n *node, lacks record) {
	for _, o := range n.offers {
		if lacks.end <= n.answered[o] && o.disk.holds(lacks) {
			c.fail(NotGivenUp, n, "%s leads without what %s has, which had said that it could lead soon", n.name, o.name)
		}
	}
}

// forget drops the acknowledged commits that a new leader's log lacks. It returns their number, the first of them, and whether
// a synchronous cluster had promised one.
func (c *checks) forget(d *disk) (missing int, first ack, broken bool) {
	for i := len(c.acks) - 1; i >= 0 && !d.holds(c.acks[i].rec); i-- {
		missing++
		first = c.acks[i]
		broken = broken || c.promisedToLast(first)
	}
	c.acks = c.acks[:len(c.acks)-missing]
	c.Lost += missing
	return missing, first, broken
}

// acked records a commit that a client was told of.
func (c *checks) acked(n *node, r record) {
	c.Acked++
	twin := n.name != c.holder && c.handsOff(n) && (c.byHand || c.byTime || n.pg.sync.setting.Wait == 0)
	if !twin { // else it is the operator's who paused the cluster
		c.acks = append(c.acks, ack{r, n.index, c.now})
		c.above(n, r)
	}
	c.armed(n)
	c.mix(r.id)
}

// A standby may still take log from a former leader for a moment after its agent has heard of the new one, and for a little longer
// after its own start: that may have been asked for before, with the files of then.
const (
	astrayAfter      = 500 * time.Millisecond
	astrayAfterStart = 5 * time.Second
)

// handsOn looks at log that a standby gives to another one: what the leader went another way without leads both astray.
func (c *checks) handsOn(n, from *node, last record) {
	leader, a := c.node(c.holder), n.agent
	if !c.cfg.Prompt || leader == nil || leader == from || leader == n || a == nil || from.pg.state != srvStandby || c.handsOff(n) || leader.disk.end() < last.end || leader.disk.holds(last) {
		return
	}
	if a.alive && !a.halted() && a.Known.Cluster.Leader.Name == c.holder && a.now()-a.leaderSince > astrayAfter && c.now-n.pg.since > astrayAfterStart {
		c.fail(NotLedAstray, n, "%s takes log from %s, which %s lacks and has led without for %s", n.name, from.name, leader.name, a.now()-a.leaderSince)
	}
}

// leaves looks at a leader that stops, and gives its key up while its archiver goes on: the successor has everything. One that has lost
// the key meanwhile has none to give.
func (c *checks) leaves(n, successor *node) {
	if last := n.disk.wal[len(n.disk.wal)-1]; c.holder == n.name && !successor.disk.holds(last) {
		c.fail(NothingLost, n, "%s gives the leader key up, and %s lacks the end of its log", n.name, successor.name)
	}
}

// astray looks, when a leader is promoted, who has log that it lacks and that a former primary gave away before anybody had compared it.
func (c *checks) astray(leader *node) {
	for _, n := range c.nodes {
		lent := n.lent
		n.lent = record{}
		if n != leader && lent.id != 0 && n.disk.holds(lent) && !leader.disk.holds(lent) {
			c.fail(NotLedAstray, n, "%s has log of a former primary, which %s leads without", n.name, leader.name)
		}
	}
}

// sameHistory sees whether a standby's log is really the beginning of its upstream's.
func (c *checks) sameHistory(n, up *node) bool {
	if n.disk.prefixOf(&up.disk) {
		return true
	}
	c.fail(OneHistory, n, "%s streams from %s across a divergence (timelines %d and %d, %s and %s)", n.name, up.name,
		n.disk.tl, up.disk.tl, n.disk.end(), up.disk.end())
	return false
}

// destroy looks at data that is about to be overwritten or moved aside for a copy of another.
func (c *checks) destroy(n, src *node, what string) {
	if n.disk.kind != election.DataCluster {
		return
	}
	for _, a := range slices.Backward(c.acks) {
		if !n.disk.holds(a.rec) {
			continue
		}
		if !src.disk.holds(a.rec) {
			c.fail(NoGuess, n, "%s of %s from %s would drop a commit that was acknowledged at %s", what, n.name, src.name, line(a.at))
		}
		// Logs are beginnings of one another up to here: what lies before is in both.
		break
	}
	if src.disk.kind != election.DataCluster {
		c.fail(NoGuess, n, "%s of %s from %s, which has no whole copy itself", what, n.name, src.name)
	}
	if c.holder == n.name && n.pg.canAck() {
		c.fail(NoGuess, n, "%s of the holder's own data", what)
	}
}

// reportedDown looks whether a server that is said to be down is so.
func (c *checks) reportedDown(n *node) {
	if n.pg.open || n.pg.running() {
		c.fail(DownIsDown, n, "the server is reported down while it has processes")
	}
}

// seenDown looks whether an agent takes the server for down rightly; one that it asks for just now may
// run before it is told. So may one that somebody else started: an agent before it, or a former life of it.
func (c *checks) seenDown(a *agent) {
	if pg := &a.n.pg; pg.running() && !a.Fencer.Asking() && a.n.fencer.agent == a && c.now-pg.since > 100*time.Millisecond {
		c.fail(DownIsDown, a.n, "the agent takes the server for down while it runs")
	}
}

// healthy says whether /primary of a node answers 200 at this very moment.
func (c *checks) healthy(n *node) bool {
	a := n.agent
	if a == nil || !a.alive || a.halted() || !n.power {
		return false
	}
	// One that has not heard of the end of a pause does not know either that votes may end its leader epoch.
	return !a.set.Pause && a.serveUntil() > a.now()
}

// health looks at all health checks at once.
func (c *checks) health(n *node) {
	if !c.healthy(n) {
		return
	}
	for _, o := range c.nodes {
		if o != n && c.healthy(o) {
			c.fail(OneHealthy, n, "/primary of %s and %s both answer 200", n.name, o.name)
		}
	}
	if n.pg.canAck() && n.pg.began != c.shown.rec {
		c.shown = ack{n.pg.began, n.index, c.now}
	}
}

// plan looks at every plan.
func (c *checks) plan(n *node, v *election.View, p election.Plan) {
	if age := v.Now - v.Own.Sent; p.Rule == "lease.expiring" && age < v.Own.TTL/3 {
		c.fail(NoNeedless, n, "a leader lease proven %s ago, for %s, is given up", age, v.Own.TTL)
	}
	if p.Rule == "race.acquire" {
		c.noteOffers(n, v)
	}
	if p.Rule == "guard.refused" || p.Rule == "decide.none" {
		c.fail(GuardSilent, n, "%s", p.Reason)
	}
}

// lively says whether the cluster is as it should be; otherwise what is missing.
func (c *checks) lively() string {
	if c.handed {
		return c.livelyStandby()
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
		return fmt.Sprintf("%s is writable and the leader key says %q", primary.name, k.Value)
	}
	for _, n := range c.nodes {
		if n == primary {
			continue
		}
		if n.pg.state != srvStandby || n.pg.stream == nil || n.pg.stream.closed {
			return n.name + " does not stream"
		}
		if end := primary.disk.end(); n.disk.end()+1_000_000 < end {
			return n.name + " has not caught up"
		}
	}
	if why := c.settled(primary); why != "" {
		return why
	}
	if len(c.acks) == 0 || c.now-c.acks[len(c.acks)-1].at > 5*time.Second {
		return "nothing is acknowledged"
	}
	return ""
}
