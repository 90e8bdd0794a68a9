package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Names of the invariants of the synchronous modes and of failsafe mode.
const (
	NoAckAboveCut  = "I-05 no acknowledgement above the cut"
	VoteFaithful   = "I-06 a vote covers all confirmed WAL"
	FrozenCounted  = "I-07 frozen while counted"
	QuorumCross    = "I-08 quorums intersect"
	NoStaleSync    = "I-10 no stale sync key"
	PromiseKept    = "I-15 promise"
	WinnerHasVotes = "I-05 the winner holds every vote"
	StrictWaits    = "strict mode waits for a standby unless it is waived"
)

// cut is the WAL that the winner of a quorum failover had when it ended a leader epoch.
type cut struct {
	epoch  uint64
	wal    disk
	winner string
}

// syncChecks holds the state for the invariants of the synchronous modes and of failsafe mode.
type syncChecks struct {
	since time.Duration // when the sync key last became active
	on    bool
	// ended has the leader epochs that a quorum failover ended. holders maps revisions of the leader key to leaders.
	ended   map[uint64]*cut
	holders map[int64]string
	// leaderEpochs has the last epoch in which each member was the leader.
	leaderEpochs map[string]uint64
}

// syncKeys checks a revision that may have changed the sync key or a vote.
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
		c.fail(NoStaleSync, n, "the leader is %q in the sync key and %q in the leader key", s.Leader, c.holder)
	}
	if e := s.QuorumConfig; e != nil && e.Epoch > leaderEpoch.Epoch {
		c.fail(NoStaleSync, n, "the sync key has epoch %d during epoch %d", e.Epoch, leaderEpoch.Epoch)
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

// voteKey checks that a new vote covers all WAL that the voter's data directory has ever confirmed.
func (c *checks) voteKey(name string) {
	vote, ok := c.store.decoded().Vote(name)
	n := c.node(name)
	if !ok || n == nil || !vote.Active() || vote.Data != n.disk.data {
		return
	}
	if vote.LSN < n.disk.confirmed {
		c.fail(VoteFaithful, n, "votes with %s and has confirmed %s", vote.LSN, n.disk.confirmed)
	}
}

// replied checks a standby's status reply to its upstream.
func (c *checks) replied(n, up *node) {
	c.outOfService(n, "confirms WAL")
	c.outOfService(up, "serves WAL")
	now := c.store.decoded()
	vote, _ := now.Vote(n.name)
	if vote.Active() && vote.LeaderRevision == now.LeaderEpoch.ModRevision &&
		c.sync.holders[vote.LeaderRevision] == up.name && vote.Data == n.disk.data {
		c.fail(FrozenCounted, n, "confirms WAL to %s while its vote against that leader is active", up.name)
	}
}

// crossing checks that every set of standbys that can confirm a commit intersects every set of voters that can replace
// the leader. It is called whenever either changes.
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
	try := func(what string, set pgstate.SyncSetting) {
		for _, q := range sets {
			if crosses(set, q, n.name) {
				return
			}
		}
		c.fail(QuorumCross, n, "a commit under %q (%s) may be missed by the published quorums: %s", set, what,
			quorumConfig(s.QuorumConfig))
	}
	// The checkpointer's setting determines whether commits wait. Each walsender's setting determines for which
	// standbys.
	if n.pg.sync.setting.Wait == 0 {
		try("the checkpointer", n.pg.sync.setting)
		return
	}
	for _, st := range n.pg.senders {
		if !st.over() && slices.Contains(st.sync.setting.Names, st.to.n.name) {
			try("the walsender of "+st.to.n.name, st.sync.setting)
		}
	}
}

// readQuorums returns the sets in which a failover needs a quorum. An empty result means that no failover is allowed.
func readQuorums(s election.SyncState) []election.VoterSet {
	if s.QuorumConfig != nil {
		return s.QuorumConfig.Sets
	}
	if len(s.Standbys) == 0 {
		return nil
	}
	q := election.VoterSet{Quorum: s.Quorum + 1}
	for _, name := range s.Standbys {
		q.Voters = append(q.Voters, pgstate.Voter{Name: name})
	}
	return []election.VoterSet{q}
}

// crosses reports whether, for any standbys that confirm a commit, the voters without that commit are fewer than a
// quorum. The leader may be a voter in an inherited set, and always has the commit.
func crosses(set pgstate.SyncSetting, q election.VoterSet, leader string) bool {
	voters := len(q.Voters)
	if _, in := q.Voter(leader); in {
		voters--
	}
	if set.Wait == 0 {
		return voters < q.Quorum
	}
	nonVoters := 0 // listed standbys that are not voters
	for _, name := range set.Names {
		if _, in := q.Voter(name); !in {
			nonVoters++
		}
	}
	// In the worst case the non-voters confirm the commit first.
	informedVoters := max(0, min(set.Wait, len(set.Names))-nonVoters)
	if len(set.Names) < set.Wait {
		return true // this setting never releases a commit
	}
	return voters-informedVoters < q.Quorum
}

// quorumFailover checks a quorum failover when the store commits it.
func (c *checks) quorumFailover(n *node, epoch uint64) {
	c.sync.ended[epoch] = &cut{epoch, copyOf(&n.disk), n.name}
	for _, vote := range c.store.votes {
		o := c.node(vote.Name)
		if o == nil || o == n || o.disk.data != vote.Data || vote.Timeline != n.disk.tl {
			continue
		}
		if r, ok := o.disk.at(vote.LSN); ok && !n.disk.holds(r) && n.disk.end() <= vote.LSN {
			c.fail(WinnerHasVotes, n, "acquires the key at %s on timeline %d with a vote of %s at %s", n.disk.end(),
				n.disk.tl, o.name, vote.LSN)
		}
	}
}

// endOf returns the cut that ended a server's leader epoch, or nil if there was no quorum failover.
func (c *checks) endOf(n *node) *cut {
	for epoch := n.pg.leaderEpoch; epoch < c.epoch; epoch++ {
		if end := c.sync.ended[epoch]; end != nil {
			return end
		}
	}
	return nil
}

// above checks that a deposed primary acknowledges no commit beyond the cut.
func (c *checks) above(n *node, r record) {
	if end := c.endOf(n); end != nil && !end.wal.holds(r) {
		c.fail(NoAckAboveCut, n, "acknowledges a commit at %s of epoch %d, which %s does not hold", r.end, end.epoch,
			end.winner)
	}
}

// unprotected checks a commit that the leader acknowledges without a standby. It applies only to worlds with waivers,
// in which strict mode is never turned off.
func (c *checks) unprotected(n *node) {
	if !c.cfg.Waivers || n.name != c.holder {
		return
	}
	if waiver := c.store.decoded().Sync.Waiver; waiver == "" {
		c.fail(StrictWaits, n, "acknowledges a commit without a standby")
	} else if waiver == election.WaiverRequest {
		c.Waived++
	}
}

// votedOut reports whether a quorum failover ended a server's leader epoch. Such a server may stay writable for a
// while, but its commits block forever.
func (c *checks) votedOut(n *node) bool { return c.endOf(n) != nil }

// guaranteed reports whether a commit must survive a failover, because the cluster has been synchronous since before it
// was acknowledged.
func (c *checks) guaranteed(a ack) bool {
	return c.sync.on && a.at >= c.sync.since && !c.manual
}

// outside fails if a member that is not in the failsafe set acquires the key by lease expiry. This is allowed if the
// previous leader released its key, which had revision ended, because it then no longer relies on promises.
func (c *checks) outside(n *node, before election.Cluster, ended int64) {
	if len(before.Failsafe) == 0 || ended != 0 && before.Release.LeaderRevision == ended ||
		slices.ContainsFunc(before.Failsafe, func(m election.FailsafeMember) bool { return c.node(m.Name) == n }) {
		return
	}
	c.fail(PromiseKept, n, "acquires the key but is not in the failsafe set")
}

// settled returns the reason why the synchronous state of a healed cluster has not converged, or "" if it has.
func (c *checks) settled(primary *node) string {
	for _, n := range c.nodes {
		if n.freezeRecord != nil {
			return n.name + " is still frozen"
		}
	}
	s := c.store.decoded().Sync
	k, _ := c.store.get(dcs.KeyConfig)
	have, _ := c.config.read(k.Value)
	switch {
	case have.Mode == election.SyncOff && s.Active():
		return "the sync key is still active"
	case have.Mode == election.SyncOff || len(c.nodes) < 2:
		return ""
	case s.Leader != primary.name:
		return "the sync key names " + s.Leader
	case s.Waiver != "":
		return "strict mode is still waived"
	case s.QuorumConfig == nil || len(s.QuorumConfig.Sets) != 1 || s.QuorumConfig.Sets[0].Wait == 0:
		return "the quorum configuration is " + quorumConfig(s.QuorumConfig)
	}
	return ""
}

// promisedAll reports whether no other member of the failsafe set can acquire the key before until. Each must have a
// durable promise, be powered off, or be waiting after a reboot for any earlier promise to expire.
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
