package sim

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// store is the consensus store as its clients see it: linearizable, with one revision for each transaction, leases that delete their keys
// some time after they ran out, and the weaknesses that etcd has: a new leader gives every lease its full time again, and an old one may
// go on answering keep-alives for a while (docs/safety.md, hole 6).
type store struct {
	w        *World
	clock    clock
	up       bool
	era      int           // counts how often an older copy was put in its place
	restored time.Duration // when that was last
	term     uint64
	content
	last election.LeaseID
	// stale keep-alives: until then the node at that place reaches the former leader.
	staleUntil []time.Duration

	cluster  *election.Cluster // as it was last decoded
	dirty    []string          // the keys that changed since then
	tries    int               // counts the transactions that were asked for
	votes    []election.Vote   // on which the present transaction rests, if it takes the leader key
	gone     []deletion        // of the leader key, for watches
	watchers []*watcher
}

// content is what a backup has.
type content struct {
	rev   int64
	keys  []dcs.KV // sorted by key
	lease []storeLease
}

// clusterID is that of the store. An older copy of it has the same.
const clusterID = 1

type storeLease struct {
	id      election.LeaseID
	ttl     time.Duration
	expires time.Duration // true time
	grace   time.Duration // how much later the store looks
	watched bool          // it is going to
}

type deletion struct {
	rev    int64
	leader election.Leader
}

func newStore(w *World, nodes int, rate int64) *store {
	return &store{w: w, up: true, content: content{rev: 1}, term: 1, last: 1000, clock: clock{rate: rate}, staleUntil: make([]time.Duration, nodes)}
}

func (s *store) find(key string) (int, bool) {
	return slices.BinarySearchFunc(s.keys, key, func(kv dcs.KV, key string) int { return strings.Compare(kv.Key, key) })
}

func (s *store) get(key string) (kv dcs.KV, there bool) {
	i, there := s.find(key)
	if there {
		kv = s.keys[i]
	}
	return kv, there
}

func (s *store) leaseAt(id election.LeaseID) int {
	return slices.IndexFunc(s.lease, func(l storeLease) bool { return l.id == id })
}

// grant makes a lease, in whole seconds like etcd.
func (s *store) grant(ttl time.Duration) dcs.Grant {
	s.last++
	g := dcs.Grant{ID: s.last, TTL: max((ttl+time.Second-1)/time.Second, 1) * time.Second}
	s.lease = append(s.lease, storeLease{id: g.ID, ttl: g.TTL})
	s.extend(len(s.lease) - 1)
	return g
}

// extend gives a lease its full time.
func (s *store) extend(i int) {
	l := &s.lease[i]
	l.expires = s.w.now + s.clock.duration(l.ttl)
	l.grace = s.w.between(0, 500*time.Millisecond)
	if !l.watched {
		l.watched = true
		s.watchLease(l.id, l.expires+l.grace)
	}
}

// watchLease ends the lease when it has run out; etcd looks every half second.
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
			l.watched = false // the next leader of the store gives every lease its time again
			return
		}
		s.lease = slices.Delete(s.lease, i, i+1)
		s.w.note(-1, "store: lease %d ran out", id)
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

// apply carries out a transaction.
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
	if writes(t, dcs.KeyLeader) {
		for _, c := range t.If {
			if name, is := strings.CutPrefix(c.Key, dcs.PrefixVote); is {
				vote, _ := s.decoded().Vote(name)
				s.votes = append(s.votes, vote)
			}
		}
	}
	s.write(t.Then)
	s.votes = nil
	return dcs.TxnResult{Done: true, Revision: s.rev, RaftTerm: s.term}, nil
}

// write makes changes in one revision, shows them to the checks and to the watches.
func (s *store) write(ops []dcs.Op) {
	effect := slices.ContainsFunc(ops, func(op dcs.Op) bool {
		_, there := s.find(op.Key)
		return !op.Delete || there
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
			s.gone = append(s.gone, deletion{s.rev, dcs.DecodeLeader(before)})
		}
		s.w.checks.leaderKey(before, had, after, has)
	}
	s.w.checks.syncKeys(ops)
	for _, wt := range s.watchers {
		// Positions that moved are often shown with the next change only.
		if !s.moved(ops, last) || s.w.chance(0.3) {
			wt.push(false)
		}
	}
}

// moved says that nothing but a position differs from what there was.
func (s *store) moved(ops []dcs.Op, last *election.Cluster) bool {
	name, ofMember := strings.CutPrefix(ops[0].Key, dcs.PrefixMembers)
	if len(ops) > 1 || !ofMember {
		return len(ops) == 1 && ops[0].Key == dcs.KeyStatus
	}
	was, had := last.Member(name)
	is, _ := s.decoded().Member(name)
	was.XlogLocation, was.ReceiveLSN, was.ReplayLSN, was.ModRevision = is.XlogLocation, is.ReceiveLSN, is.ReplayLSN, is.ModRevision
	return had && was == is
}

func (s *store) change(op dcs.Op) {
	s.dirty = append(s.dirty, op.Key)
	i, there := s.find(op.Key)
	is := dcs.KV{Key: op.Key, Value: op.Value, CreateRevision: s.rev, ModRevision: s.rev, Lease: op.Lease}
	switch {
	case op.Delete && there:
		s.keys = slices.Delete(s.keys, i, i+1)
	case op.Delete:
	case there:
		is.CreateRevision = s.keys[i].CreateRevision
		s.keys[i] = is
	default:
		s.keys = slices.Insert(s.keys, i, is)
	}
}

// snapshot is everything at the present revision.
func (s *store) snapshot() dcs.Snapshot {
	return dcs.Snapshot{Revision: s.rev, ClusterID: clusterID, RaftTerm: s.term, KVs: slices.Clone(s.keys)}
}

// recover gives the store its majority back, under a new leader.
func (s *store) recover() {
	s.up = true
	s.newLeader()
}

// newLeader counts the term up and gives every lease its full time again.
func (s *store) newLeader() {
	s.term++
	for i := range s.lease {
		s.extend(i)
	}
}

// watchRetry is how often the network tries to deliver what the watch sent.
const watchRetry = 500 * time.Millisecond

// watcher is the stream of changes to one agent, in order and perhaps late.
type watcher struct {
	s       *store
	a       *agent
	lag     time.Duration
	queue   []delivery
	busy    bool          // it is scheduled to deliver the head of the queue
	stuck   time.Duration // how long that could not be done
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

// open starts a watch with the present state. Since is the revision that the agent knows.
func (s *store) open(a *agent, since int64, blind bool) *watcher {
	wt := &watcher{s: s, a: a, seenRev: since}
	s.watchers = slices.DeleteFunc(s.watchers, func(o *watcher) bool { return o.a == a })
	s.watchers = append(s.watchers, wt)
	wt.push(blind)
	return wt
}

// push queues the present state. A blind one lists deletions without their leases, as a watch does whose history was compacted meanwhile.
func (wt *watcher) push(blind bool) {
	if wt.broken {
		return
	}
	s := wt.s
	config, _ := s.get(dcs.KeyConfig)
	d := delivery{era: s.era, cluster: s.decoded(), config: config.Value}
	for _, g := range s.gone {
		if wt.seenRev == 0 || g.rev <= wt.seenRev {
			continue
		}
		if blind {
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

// fail ends the stream; the agent's client notices and lists again.
func (wt *watcher) fail() {
	wt.broken = true
	wt.queue = nil
	wt.a.run(wt.a.watchBroken.raise)
}
