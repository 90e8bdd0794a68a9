package sim

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// store models etcd as seen by clients. It is linearizable, has one revision per transaction, and deletes the keys of a
// lease some time after the lease expires. It also has etcd's weaknesses: a new leader resets every lease to its full
// TTL, and a deposed leader may serve keep-alives for a while (docs/development/proofs.md, hazard 6).
type store struct {
	w        *World
	clock    clock
	up       bool
	era      int           // number of restores from a backup
	restored time.Duration // time of the last restore
	term     uint64
	content
	last election.LeaseID
	// staleUntil is, for each node, the time until which its keep-alives reach a deposed leader.
	staleUntil []time.Duration

	cluster   *election.Cluster // the last decoded content
	dirty     []string          // keys changed since the last decoding
	tries     int               // number of transactions received
	votes     []election.Vote   // votes compared by the current transaction, if it acquires the leader key
	deletions []deletion        // deletions of the leader key, for watches
	watchers  []*watcher

	// With Config.Document: whether the fault "lose renewal" is pending, and when each lease's last successful keep-alive
	// was sent.
	losesRenewal bool
	keptAlive    map[election.LeaseID]time.Duration
	// With Config.Document: the version of the object, which never repeats, and its value after the last restore.
	version, restoredVersion int
	outage                   outage
	downSince                time.Duration
}

// content is the state that a backup contains.
type content struct {
	rev   int64
	keys  []dcs.KV // sorted by key
	lease []storeLease
	object
}

// clusterID is the store's cluster ID. A restore preserves it.
const clusterID = 1

type storeLease struct {
	id      election.LeaseID
	ttl     time.Duration
	expires time.Duration // true time
	grace   time.Duration // delay until the store detects the expiry
	watched bool          // an expiry check is scheduled
}

type deletion struct {
	rev    int64
	leader election.Leader
}

func newStore(w *World, nodes int, rate int64) *store {
	return &store{
		w: w, up: true, content: content{rev: 1}, term: 1, last: 1000, clock: clock{rate: rate},
		staleUntil: make([]time.Duration, nodes),
	}
}

func (s *store) find(key string) (int, bool) {
	return slices.BinarySearchFunc(s.keys, key, func(kv dcs.KV, key string) int { return strings.Compare(kv.Key, key) })
}

func (s *store) get(key string) (kv dcs.KV, exists bool) {
	i, exists := s.find(key)
	if exists {
		kv = s.keys[i]
	}
	return kv, exists
}

func (s *store) leaseAt(id election.LeaseID) int {
	return slices.IndexFunc(s.lease, func(l storeLease) bool { return l.id == id })
}

// grant creates a lease. As in etcd, the TTL is in whole seconds.
func (s *store) grant(ttl time.Duration) dcs.Grant {
	s.last++
	g := dcs.Grant{ID: s.last, TTL: max((ttl+time.Second-1)/time.Second, 1) * time.Second}
	s.lease = append(s.lease, storeLease{id: g.ID, ttl: g.TTL})
	s.extend(len(s.lease) - 1)
	return g
}

// extend resets a lease to its full TTL.
func (s *store) extend(i int) {
	if s.w.cfg.Document { // the agents end leases
		return
	}
	l := &s.lease[i]
	l.expires = s.w.now + s.clock.duration(l.ttl)
	l.grace = s.w.between(0, 500*time.Millisecond)
	if !l.watched {
		l.watched = true
		s.watchLease(l.id, l.expires+l.grace)
	}
}

// watchLease revokes a lease after it expires. etcd checks for expired leases every 500 ms.
func (s *store) watchLease(id election.LeaseID, at time.Duration) {
	s.w.at(at, func() {
		i := s.leaseAt(id)
		if i < 0 {
			return
		}
		l := &s.lease[i]
		switch end := l.expires + l.grace; {
		case end > at:
			s.watchLease(id, end)
			return
		case !s.up:
			l.watched = false // the next store leader resets every lease
			return
		}
		s.lease = slices.Delete(s.lease, i, i+1)
		s.w.note(-1, "store: lease %d expired", id)
		var ops []dcs.Op
		for _, kv := range s.keys {
			if kv.Lease == id {
				ops = append(ops, dcs.Op{Key: kv.Key, Delete: true})
			}
		}
		s.write(ops)
	})
}

func (s *store) keepAlive(id election.LeaseID, from int) (dcs.KeepAlive, error) {
	i, term := s.leaseAt(id), s.term
	switch {
	case i < 0:
		return dcs.KeepAlive{}, dcs.ErrLeaseNotFound
	case s.w.now < s.staleUntil[from]:
		term--
	default:
		s.extend(i)
	}
	return dcs.KeepAlive{TTL: s.lease[i].ttl, RaftTerm: term}, nil
}

func (s *store) prove() dcs.Proof {
	p := dcs.Proof{RaftTerm: s.term, Revision: s.rev}
	p.Leader, p.Present = s.get(dcs.KeyLeader)
	return p
}

// apply executes a transaction.
func (s *store) apply(t dcs.Txn) (dcs.TxnResult, error) {
	s.tries++
	for _, c := range t.If {
		if !c.Holds(s.get(c.Key)) {
			return dcs.TxnResult{Revision: s.rev, RaftTerm: s.term}, nil
		}
	}
	for _, op := range t.Then {
		if op.Lease != 0 && s.leaseAt(op.Lease) < 0 {
			return dcs.TxnResult{}, dcs.ErrLeaseNotFound
		}
	}
	s.noteVotes(t)
	s.write(t.Then)
	s.votes = nil
	return dcs.TxnResult{Done: true, Revision: s.rev, RaftTerm: s.term}, nil
}

// noteVotes records the votes that a transaction compares if it acquires the leader key.
func (s *store) noteVotes(t dcs.Txn) {
	for _, c := range t.If {
		if name, is := strings.CutPrefix(c.Key, dcs.PrefixVote); is && writes(t, dcs.KeyLeader) {
			vote, _ := s.decoded().Vote(name)
			s.votes = append(s.votes, vote)
		}
	}
}

// write commits changes as one revision.
func (s *store) write(ops []dcs.Op) {
	if s.w.cfg.Document {
		s.writeDocument(ops)
	} else {
		s.writeKeys(ops)
	}
}

// writeKeys changes keys, and notifies the checks and the watches.
func (s *store) writeKeys(ops []dcs.Op) {
	effect := slices.ContainsFunc(ops, func(op dcs.Op) bool {
		_, exists := s.find(op.Key)
		return !op.Delete || exists
	})
	if !effect {
		return
	}
	before, had := s.get(dcs.KeyLeader)
	last := s.decoded()
	s.rev++
	for _, op := range ops {
		s.change(op)
	}
	s.w.mix(uint64(s.rev))
	after, has := s.get(dcs.KeyLeader)
	if before.ModRevision != after.ModRevision {
		if had && before.CreateRevision != after.CreateRevision {
			s.deletions = append(s.deletions, deletion{s.rev, dcs.DecodeLeader(before)})
		}
		s.w.checks.leaderKey(before, had, after, has)
	}
	s.w.checks.syncKeys(ops)
	for _, wt := range s.watchers {
		// Changes that only update WAL positions are often delivered with the next change.
		if !s.moved(ops, last) || s.w.chance(0.3) {
			wt.push(false)
		}
	}
}

// moved reports whether ops changed only WAL positions.
func (s *store) moved(ops []dcs.Op, last *election.Cluster) bool {
	name, ofMember := strings.CutPrefix(ops[0].Key, dcs.PrefixMembers)
	if len(ops) > 1 || !ofMember {
		return len(ops) == 1 && ops[0].Key == dcs.KeyStatus
	}
	was, had := last.Member(name)
	is, _ := s.decoded().Member(name)
	was.XlogLocation, was.ReceiveLSN, was.ReplayLSN, was.ModRevision = is.XlogLocation, is.ReceiveLSN, is.ReplayLSN,
		is.ModRevision
	return had && was == is
}

func (s *store) change(op dcs.Op) {
	s.dirty = append(s.dirty, op.Key)
	i, exists := s.find(op.Key)
	is := dcs.KV{Key: op.Key, Value: op.Value, CreateRevision: s.rev, ModRevision: s.rev, Lease: op.Lease}
	switch {
	case op.Delete && exists:
		s.keys = slices.Delete(s.keys, i, i+1)
	case op.Delete:
	case exists:
		is.CreateRevision = s.keys[i].CreateRevision
		s.keys[i] = is
	default:
		s.keys = slices.Insert(s.keys, i, is)
	}
}

// snapshot returns all keys at the current revision.
func (s *store) snapshot() dcs.Snapshot {
	return dcs.Snapshot{Revision: s.rev, ClusterID: clusterID, RaftTerm: s.term, KVs: slices.Clone(s.keys)}
}

// stop makes the store lose its quorum.
func (s *store) stop() { s.up, s.downSince = false, s.w.now }

// recover restores the store's quorum, with a new leader.
func (s *store) recover() {
	if !s.up {
		s.outage = outage{s.downSince, s.w.now}
	}
	s.up = true
	s.newLeader()
}

// newLeader increments the Raft term and resets every lease to its full TTL.
func (s *store) newLeader() {
	s.term++
	for i := range s.lease {
		s.extend(i)
	}
}

// watchRetry is the retransmission interval for watch events.
const watchRetry = 500 * time.Millisecond

// watcher delivers changes to one agent, in order but possibly late.
type watcher struct {
	s       *store
	a       *agent
	lag     time.Duration
	queue   []delivery
	busy    bool          // delivery of the first entry is scheduled
	stuck   time.Duration // how long delivery has been failing
	broken  bool
	seenRev int64
}

type delivery struct {
	at       time.Duration
	era      int
	config   []byte
	cluster  *election.Cluster
	vanished []election.Leader
}

// open starts a watch with the current state. since is the last revision that the agent has seen.
func (s *store) open(a *agent, since int64, compacted bool) *watcher {
	wt := &watcher{s: s, a: a, seenRev: since}
	s.watchers = slices.DeleteFunc(s.watchers, func(o *watcher) bool { return o.a == a })
	s.watchers = append(s.watchers, wt)
	wt.push(compacted)
	return wt
}

// push queues the current state. If compacted is set, deletions are listed without their leases, as after a compaction
// of the watch history.
func (wt *watcher) push(compacted bool) {
	if wt.broken {
		return
	}
	s := wt.s
	config, _ := s.get(dcs.KeyConfig)
	d := delivery{era: s.era, cluster: s.decoded(), config: config.Value}
	for _, g := range s.deletions {
		if wt.seenRev == 0 || g.rev <= wt.seenRev {
			continue
		}
		if compacted {
			g.leader = election.Leader{}
		}
		d.vanished = append(d.vanished, g.leader)
	}
	wt.seenRev = s.rev
	d.at = s.w.now + s.w.net.delay(s.index(), wt.a.n.index) + wt.lag
	if n := len(wt.queue); n > 0 {
		d.at = max(d.at, wt.queue[n-1].at)
	}
	wt.queue = append(wt.queue, d)
	wt.pump()
}

func (s *store) index() int { return len(s.w.nodes) }

func (wt *watcher) pump() {
	if !wt.busy && len(wt.queue) > 0 {
		wt.busy = true
		wt.s.w.at(wt.queue[0].at, wt.deliver)
	}
}

// deliver delivers the head of the queue.
func (wt *watcher) deliver() {
	wt.busy = false
	if wt.broken || !wt.a.alive {
		return
	}
	if !wt.s.up || !wt.s.w.net.open(wt.s.index(), wt.a.n.index) {
		if wt.stuck += watchRetry; wt.stuck > 3*time.Second {
			wt.fail()
			return
		}
		wt.queue[0].at = wt.s.w.now + watchRetry
		wt.pump()
		return
	}
	wt.stuck = 0
	d := wt.queue[0]
	wt.queue = slices.Delete(wt.queue, 0, 1)
	wt.a.run(func() { wt.a.takeSnapshot(d) })
	wt.pump()
}

// fail closes the stream. The agent's client detects this and lists the keys again.
func (wt *watcher) fail() {
	wt.broken = true
	wt.queue = nil
	wt.a.run(wt.a.watchBroken.raise)
}
