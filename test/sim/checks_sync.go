package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Names of the invariants of the synchronous modes. The I-numbers are those of docs/safety.md.
const (
	NoAckAboveCut  = "I-05 no acknowledgement above the cut"
	VoteFaithful   = "I-06 vote faithful"
	FrozenCounted  = "I-07 frozen while counted"
	QuorumCross    = "I-08 quorums cross"
	NoStaleSync    = "I-10 no stale sync key"
	PromiseKept    = "I-15 promise"
	WinnerHasVotes = "I-05 the winner holds every vote"
)

// cut is where a leader epoch was ended by votes: what its successor held then.
type cut struct {
	epoch  uint64
	log    disk
	winner string
}

// syncChecks watch what the synchronous modes and failsafe rest on.
type syncChecks struct {
	since time.Duration // when the sync key came to say that the cluster is synchronous; zero: it is not
	on    bool
	// ended are the leader epochs that votes ended, by epoch. holders are those who led them, by revision of the leader key.
	ended   map[uint64]*cut
	holders map[int64]string
	// leader epochs are the last epoch in which each member led.
	leaderEpochs map[string]uint64
}

// syncKeys looks at a revision in which the sync key or a vote may have changed.
func (c *checks) syncKeys(ops []dcs.Op) {
	for _, op := range ops {
		if name, ofVote := strings.CutPrefix(op.Key, dcs.PrefixVote); ofVote {
			c.voteKey(name)
		} else if op.Key == dcs.KeySync {
			c.syncKey()
		}
	}
}

func (c *checks) syncKey() {
	s, leaderEpoch := c.store.decoded().Sync, c.store.decoded().LeaderEpoch
	switch {
	case !s.Active():
		c.sync.on = false
	case !c.sync.on:
		c.sync.on, c.sync.since = true, c.now
	}
	if s.Active() {
		c.note(-1, "sync key: leader %s, standbys %v, %s", s.Leader, s.Standbys, quorumConfig(s.QuorumConfig))
	}
	n := c.node(s.Leader)
	if s.Active() && s.Leader != c.holder {
		c.fail(NoStaleSync, n, "the sync key says that %q leads, the leader key %q", s.Leader, c.holder)
	}
	if e := s.QuorumConfig; e != nil && e.Epoch > leaderEpoch.Epoch {
		c.fail(NoStaleSync, n, "the sync key is of epoch %d in epoch %d", e.Epoch, leaderEpoch.Epoch)
	}
	if n != nil {
		c.crossing(n)
	}
}

func quorumConfig(e *election.QuorumConfig) string {
	if e == nil {
		return "no quorum configuration"
	}
	sets := make([]string, len(e.Sets))
	for i, s := range e.Sets {
		sets[i] = fmt.Sprintf("%d of %v (wait %d)", s.Quorum, s.Names(), s.Wait)
	}
	return fmt.Sprintf("epoch %d, %s", e.Epoch, strings.Join(sets, ", "))
}

// voteKey looks at a vote that was just cast: it must name all that its copy of the data ever confirmed.
func (c *checks) voteKey(name string) {
	vote, ok := c.store.decoded().Vote(name)
	n := c.node(name)
	if !ok || n == nil || !vote.Standing() || vote.Data != n.disk.data {
		return
	}
	if vote.LSN < n.disk.told {
		c.fail(VoteFaithful, n, "votes with %s and has confirmed %s", vote.LSN, n.disk.told)
	}
}

// replied looks at a reply of a standby to its upstream.
func (c *checks) replied(n, up *node) {
	now := c.store.decoded()
	vote, _ := now.Vote(n.name)
	if vote.Standing() && vote.LeaderRevision == now.LeaderEpoch.ModRevision && c.sync.holders[vote.LeaderRevision] == up.name && vote.Data == n.disk.data {
		c.fail(FrozenCounted, n, "confirms log to %s while its vote against it stands", up.name)
	}
}

// crossing looks whether every set of standbys by which a commit may be acknowledged meets every set of
// members by which the leader may be replaced. It is asked whenever either changes.
func (c *checks) crossing(n *node) {
	s := c.store.decoded().Sync
	if n.name != c.holder || s.Leader != n.name || !n.pg.open || n.pg.local || c.now == 0 {
		return
	}
	if s.QuorumConfig != nil && s.QuorumConfig.LeaderData != n.disk.data {
		return
	}
	sets := readQuorums(s)
	if len(sets) == 0 {
		return
	}
	try := func(what string, set election.SyncSetting) {
		for _, q := range sets {
			if crosses(set, q, n.name) {
				return
			}
		}
		c.fail(QuorumCross, n, "a commit by %q (%s) may be missed by the quorums published: %s", set, what, quorumConfig(s.QuorumConfig))
	}
	// The checkpointer's copy says only whether commits wait at all, a walsender's by whom.
	if n.pg.sync.setting.Wait == 0 {
		try("whether commits wait", n.pg.sync.setting)
		return
	}
	for _, st := range n.pg.senders {
		if !st.over() && slices.Contains(st.sync.setting.Names, st.to.n.name) {
			try("the walsender of "+st.to.n.name, st.sync.setting)
		}
	}
}

// readQuorums are the sets whose quorums a takeover needs; none: nobody may take over.
func readQuorums(s election.SyncState) []election.VoterSet {
	if s.QuorumConfig != nil {
		return s.QuorumConfig.Sets
	}
	if len(s.Standbys) == 0 {
		return nil
	}
	q := election.VoterSet{Quorum: s.Quorum + 1}
	for _, name := range s.Standbys {
		q.Voters = append(q.Voters, election.Voter{Name: name})
	}
	return []election.VoterSet{q}
}

// crosses says that whichever standbys release a commit, too few voters are left that know nothing of it.
// The leader itself may be a voter of a set that it inherited; it knows.
func crosses(set election.SyncSetting, q election.VoterSet, leader string) bool {
	voters := len(q.Voters)
	if _, in := q.Voter(leader); in {
		voters--
	}
	if set.Wait == 0 {
		return voters < q.Quorum
	}
	strangers := 0 // of the standbys named, those that are no voters
	for _, name := range set.Names {
		if _, in := q.Voter(name); !in {
			strangers++
		}
	}
	// In the worst case the commit has reached all strangers first.
	know := max(0, min(set.Wait, len(set.Names))-strangers)
	if len(set.Names) < set.Wait {
		return true // nothing is ever released by it
	}
	return voters-know < q.Quorum
}

// tookOver looks at a takeover by votes at the moment it is true.
func (c *checks) tookOver(n *node, epoch uint64) {
	c.sync.ended[epoch] = &cut{epoch, copyOf(&n.disk), n.name}
	for _, vote := range c.store.votes {
		o := c.node(vote.Name)
		if o == nil || o == n || o.disk.data != vote.Data || vote.Timeline != n.disk.tl {
			continue
		}
		if r, ok := o.disk.at(vote.LSN); ok && !n.disk.holds(r) && n.disk.end() <= vote.LSN {
			c.fail(WinnerHasVotes, n, "takes over at %s on timeline %d by a vote of %s at %s", n.disk.end(), n.disk.tl, o.name, vote.LSN)
		}
	}
}

// endOf is how votes ended the leader epoch of a server; nil: they did not.
func (c *checks) endOf(n *node) *cut {
	for epoch := n.pg.leaderEpoch; epoch < c.epoch; epoch++ {
		if end := c.sync.ended[epoch]; end != nil {
			return end
		}
	}
	return nil
}

// above looks at a commit that a server of an ended leader epoch acknowledges.
func (c *checks) above(n *node, r record) {
	if end := c.endOf(n); end != nil && !end.log.holds(r) {
		c.fail(NoAckAboveCut, n, "acknowledges a commit at %s of epoch %d, which %s does not hold", r.end, end.epoch, end.winner)
	}
}

// votedOut says that a server's leader epoch was ended by votes: it may be writable for a while, and its commits wait for ever.
func (c *checks) votedOut(n *node) bool { return c.endOf(n) != nil }

// promisedToLast says that a missing commit was promised to outlive its leader: the cluster has been synchronous
// since before it was acknowledged.
func (c *checks) promisedToLast(a ack) bool {
	return c.sync.on && a.at >= c.sync.since && !c.byHand
}

// outside looks at a member that took the key by time while a failsafe set names others. They are asked by the last leader for nothing
// that still counts, once its key, of the revision ended, was released.
func (c *checks) outside(n *node, before election.Cluster, ended int64) {
	if len(before.Failsafe) == 0 || ended != 0 && before.Release.LeaderRevision == ended || slices.ContainsFunc(before.Failsafe, func(m election.FailsafeMember) bool { return c.node(m.Name) == n }) {
		return
	}
	c.fail(PromiseKept, n, "takes the key and is not in the failsafe set")
}

// settled says what a healed synchronous cluster still lacks; empty: nothing.
func (c *checks) settled(primary *node) string {
	for _, n := range c.nodes {
		if n.bound != nil {
			return n.name + " is still frozen"
		}
	}
	s := c.store.decoded().Sync
	k, _ := c.store.get(dcs.KeyConfig)
	have, _ := c.config.read(k.Value)
	switch {
	case have.Mode == election.SyncOff && s.Active():
		return "the sync key is still there"
	case have.Mode == election.SyncOff || len(c.nodes) < 2:
		return ""
	case s.Leader != primary.name:
		return "the sync key names " + s.Leader
	case s.QuorumConfig == nil || len(s.QuorumConfig.Sets) != 1 || s.QuorumConfig.Sets[0].Wait == 0:
		return "the quorum configuration is " + quorumConfig(s.QuorumConfig)
	}
	return ""
}

// promisedAll says that no other member of the failsafe set can race before a moment: it has promised so,
// durably, or has no power, or has just got it back and waits out whatever it may have promised before.
func (c *checks) promisedAll(n *node, until time.Duration) bool {
	cluster := c.store.decoded()
	for _, m := range cluster.Failsafe {
		o := c.node(m.Name)
		if o == nil || o == n || !o.power || o.fencer.file.boot != o.boots {
			continue
		}
		f := o.fencer.file
		held := f.PromiseUntil
		if f.LostAt > 0 {
			held = max(held, f.LostAt+election.LongestPromise(*cluster, cluster.LeaderEpoch.TTL))
		}
		if o.trueAt(held) < until {
			return false
		}
	}
	return len(cluster.Failsafe) > 0
}
