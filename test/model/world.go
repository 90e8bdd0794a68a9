package model

import (
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

const (
	systemID        = "7000000000000000001"
	worldTTL        = 30 * time.Second
	worldNow        = 1000 * time.Second
	failoverTimeout = 700 * time.Millisecond
)

// Config is one bounded configuration of the model.
type Config struct {
	Name    string
	Members int
	// Mode and Nodes are synchronous_mode and synchronous_node_count. They determine how many standbys a commit waits
	// for in the initial state.
	Mode   election.SyncMode
	Nodes  int
	Strict bool
	// Clock enables time. Without it, leases never expire and leader leases never age.
	Clock bool
	// Split separates the execution of a request or renewal from its response, so that time can pass in between.
	Split    bool
	Failsafe bool
	// ClockStops stops the clock of a frozen node, as a hypervisor may.
	ClockStops bool
	// Tail also explores how the other members rejoin after the last leader change that the bounds allow. Without it,
	// only the last leader and any remaining primary act after that change.
	Tail bool
	// NoRestart sets primary_start_timeout to 0, so that a crashed leader releases its key if a standby runs.
	NoRestart bool
	// OldCopies allows a replaced disk to contain an old backup of the data.
	OldCopies bool
	// Caused lets a member lose contact with the leader only because of a fault. See mayLose.
	Caused bool
	// Stabilize lets faults end permanently at an arbitrary time. See stabilizeSteps.
	Stabilize bool
	// These options shrink a configuration that targets a specific bug. With Prompt, watches never lag unless they are
	// stuck. With NoRenew, no leader lease is renewed. Dead is a bitmask of the members whose agents never run.
	Prompt  bool
	NoRenew bool
	Dead    uint8
	// OldRace starts with an acquisition by member b still in flight, from an earlier vacancy that member a filled.
	OldRace bool
	// Left limits the number of events of each kind.
	Left map[budget]int
	// Full disables the reductions in reduce.go.
	Full bool
	// MaxStates limits the number of states. Zero means no limit.
	MaxStates int
	Bug       Bug
}

// world holds the interned values and caches for the exploration of one Config.
type world struct {
	cfg      Config
	n        int
	margin   time.Duration
	contents []content
	known    map[content]int
	txns     []transaction
	txnIDs   map[string]int
	plans    map[viewKey]*planned
	tries    map[[2]ref]applied
	voids    map[[2]ref]bool
	views    map[projection]ref
	syncs    []election.SyncState
	// decides counts the calls of election.Decide, and rules counts the resulting plans by rule.
	decides   int
	rules     map[election.RuleID]int
	truncated map[string]int // transitions omitted because of the size limits
}

func newWorld(cfg Config) *world {
	return &world{
		cfg: cfg, n: cfg.Members, margin: election.MarginFloor(worldTTL),
		known: map[content]int{}, txnIDs: map[string]int{}, plans: map[viewKey]*planned{}, tries: map[[2]ref]applied{},
		voids: map[[2]ref]bool{}, views: map[projection]ref{}, contents: make([]content, 1), txns: make([]transaction, 1),
		rules: map[election.RuleID]int{}, truncated: map[string]int{},
	}
}

func (w *world) sync() bool { return w.cfg.Mode != election.SyncOff }

// intern returns the ID of a content.
func (w *world) intern(c content) ref {
	id, ok := w.known[c]
	if !ok {
		id = len(w.contents)
		w.contents = append(w.contents, c)
		w.known[c] = id
	}
	return mkRef(id)
}

func (w *world) content(r ref) *content { return &w.contents[r.index()] }

// internTxn returns the ID of a transaction.
func (w *world) internTxn(t transaction) ref {
	key := txnKey(t)
	id, ok := w.txnIDs[key]
	if !ok {
		id = len(w.txns)
		w.txns = append(w.txns, t)
		w.txnIDs[key] = id
	}
	return mkRef(id)
}

func (w *world) txn(r ref) *transaction { return &w.txns[r.index()] }

func txnKey(t transaction) string {
	b := make([]byte, 0, 256)
	b = append(b, uint8(t.kind), uint8(t.owner), t.next, t.epoch)
	for _, c := range t.txn.If {
		b = append(b, c.Key...)
		b = append(b, 0, uint8(c.Kind), uint8(c.Revision), uint8(c.Lease))
	}
	b = append(b, 1)
	for _, op := range t.txn.Then {
		b = append(b, op.Key...)
		b = append(b, 0, uint8(op.Lease), flag(op.Delete))
		b = append(b, op.Value...)
	}
	return string(b)
}

// applied is the result of a transaction on a content.
type applied struct {
	after      ref
	done, fits bool
}

// try returns the result of an interned transaction on a content. Results are cached.
func (w *world) try(store, txn ref) applied {
	k := [2]ref{store, txn}
	a, ok := w.tries[k]
	if !ok {
		var c content
		c, a.done, a.fits = w.content(store).apply(w.txn(txn).txn)
		a.after = w.intern(c)
		w.tries[k] = a
	}
	return a
}

// execute runs a transaction on the store and reports whether it committed.
func (w *world) execute(s *State, t dcs.Txn) (done bool) {
	var a applied
	var c content
	c, a.done, a.fits = w.content(s.store).apply(t)
	a.after = w.intern(c)
	return w.commit(s, t, a)
}

// commit makes the result of a transaction the store's content.
func (w *world) commit(s *State, t dcs.Txn, a applied) (done bool) {
	for _, op := range t.Then {
		if op.Lease != 0 && !s.leaseAlive(leaseID(op.Lease)) {
			return false
		}
	}
	if !a.fits {
		w.truncated["revisions or sets"]++
		s.broken = outOfBounds
		return false
	}
	if before, after := w.content(s.store), w.content(a.after); a.done {
		taken := after.leader.name != before.leader.name && after.leader.name != 0
		if (after.leaderEpoch.epoch < before.leaderEpoch.epoch ||
			taken && after.leaderEpoch.epoch <= before.leaderEpoch.epoch) && w.cfg.Bug != BugPromiseAndRace {
			s.broken = uint8(violAuthority)
		}
		if after.leaderEpoch.epoch > before.leaderEpoch.epoch && !w.spend(s, budLeaderEpochs) {
			w.truncated["leader changes"]++
			s.broken = outOfBounds
			return false
		}
		if h := before.leader.name; after.leaderEpoch.epoch > before.leaderEpoch.epoch && h != 0 &&
			s.stable.who&(1<<(h-1)) != 0 {
			if s.stable.lost++; s.stable.lost > 1 {
				s.broken = uint8(violFlapping)
			}
		}
		s.store = a.after
	}
	return a.done
}

// keepSync interns the sync key that a handover writes. It returns zero if the key is unchanged.
func (w *world) keepSync(s *election.SyncState) uint8 {
	if s == nil {
		return 0
	}
	k := packSync(*s, 0)
	for i := range w.syncs {
		if packSync(w.syncs[i], 0) == k {
			return uint8(i + 1)
		}
	}
	w.syncs = append(w.syncs, *s)
	return uint8(len(w.syncs))
}

// outOfBounds marks a state that exceeds the size limits and is discarded.
const outOfBounds = 255

func (w *world) spend(s *State, b budget) bool {
	if s.left[b] == 0 {
		return false
	}
	if w.cfg.Left[budFaults] > 0 && b.fault() {
		if s.left[budFaults] == 0 {
			return false
		}
		s.left[budFaults]--
	}
	s.left[b]--
	return true
}

// first returns the initial state, in which member a is the leader and all other members are streaming.
func (w *world) first() State {
	var s State
	c := content{major: 1}
	c.leader = leaderKey{name: 1, rev: 16, lease: mkLease(0, 0)}
	c.leaderEpoch = epochKey{epoch: 1, holder: 1, next: 1, lease: mkLease(0, 0), rev: 16}
	if w.cfg.Failsafe {
		c.failsafe = failsafeKey{mask: uint8(1<<w.n - 1), rev: 17}
	}
	set := w.firstSync(&c)
	for i := range w.n {
		m := &s.m[i]
		m.agent, m.lease, m.server = 1, mkLease(i, 0), serverStandby
		m.leaderLease.promised = expired
		m.up, m.recv, m.conn, m.signal, m.data, m.pub = 1, 1, 1, 1, 1, 1
		m.wal.append(mkRecord(1, recFirst))
		s.leases[i].alive = 1
	}
	a := &s.m[0]
	a.server, a.up, a.recv, a.conn, a.signal = serverPrimary, 0, 0, 0, 0
	a.leaderLease = leaderLease{rev: 16, lease: a.lease, epoch: 1, promised: expired}
	a.tok = token{armed: 1, rev: 16, lease: a.lease}
	a.now, a.before = set, [2]setting{set, set}
	if w.sync() {
		w.changeSync(&s, 0, set)
		w.proveSync(&s, 0)
	}
	s.store = w.intern(c)
	for i := range w.n {
		s.m[i].snap = w.shown(&s, i)
	}
	for i := range w.n {
		if w.cfg.Dead&(1<<i) != 0 {
			s.m[i].agent, s.m[i].leaderLease = 0, leaderLease{promised: expired}
		}
	}
	if w.cfg.OldRace {
		w.oldRace(&s, c)
	}
	for b, n := range w.cfg.Left {
		s.left[b] = uint8(n)
	}
	if _, set := w.cfg.Left[budVote]; !set {
		s.left[budVote] = s.left[budFreeze] // one vote per freeze
	}
	return s
}

// oldRace adds an acquisition by member b that lost to member a and is still in flight.
func (w *world) oldRace(s *State, c content) {
	c.leader, c.leaderEpoch, c.failsafe, c.sync = leaderKey{}, epochKey{}, failsafeKey{}, syncKey{}
	m := &s.m[1]
	v := election.View{
		Self: election.Self{Name: nameOf(1)}, Lease: election.LeaseID(m.lease),
		Store: election.Store{Cluster: c.cluster()},
	}
	t, _ := w.build(&v, election.AcquireLeader{LeaderEpoch: election.LeaderEpoch{
		Epoch: 1, Holder: nameOf(1),
		ParentTimeline: 1, NextTimeline: 2,
	}})
	m.req[0], m.racing = request{txn: w.internTxn(t), status: reqSent}, 1
}

// firstSync publishes the initial quorum configuration and returns the matching setting.
func (w *world) firstSync(c *content) setting {
	if !w.sync() {
		return setting{}
	}
	others := w.n - 1
	mask := uint8(1<<w.n-1) &^ 1
	wait := min(w.cfg.Nodes, others)
	if w.cfg.Mode == election.SyncOn {
		others, mask = wait, uint8(1<<wait-1)<<1
	}
	k := syncKey{leader: 1, standbys: mask, has: 1, epoch: 1, data: 1, sets: 1, rev: 17, present: 1}
	quorum := others - wait + 1
	if w.cfg.Mode == election.SyncQuorum {
		k.quorum = uint8(quorum - 1)
	}
	k.set[0] = voterSet{mask: mask, wait: uint8(wait), quorum: uint8(quorum)}
	for i := 1; i < w.n; i++ {
		k.set[0].data[i] = mask >> i & 1
	}
	c.sync = k
	return setting{anyOf: flag(w.cfg.Mode == election.SyncQuorum), wait: uint8(wait), mask: mask}
}
