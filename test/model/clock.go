package model

import (
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

func (x *expansion) clockSteps(i int) {
	w, m := x.w, &x.s.m[i]
	if x.w.ages(x.s, i) {
		x.do(stTick, i, 0, func(s *State) bool { return w.tick(s, i) })
	}
	for g := range 4 {
		if x.s.leases[i].alive&(1<<g) != 0 && x.s.leases[i].age[g] == expired && w.isAttached(x.s, mkLease(i, g)) {
			x.do(stExpire, i, g, func(s *State) bool { w.expire(s, mkLease(i, g)); return true })
		}
	}
	if !m.agentUp() {
		return
	}
	x.do(stRenew, i, 0, func(s *State) bool { return w.renew(s, i) })
	if w.cfg.Split {
		if m.kept.status == reqNone {
			x.do(stRenewSent, i, 0, func(s *State) bool { return w.renewSent(s, i) })
		} else {
			x.do(stRenewed, i, 0, func(s *State) bool { w.renewed(s, i); return true })
		}
	}
	if m.gap.open != 0 && m.gap.waited == 0 && w.allExpired(x.s) {
		x.do(stWaited, i, 0, func(s *State) bool { s.m[i].gap.waited = 1; return true })
	}
}

// ages reports whether anything depends on a member's clocks: a leader lease, an armed fencer, or a lease with an
// attached key that other members read. All other leases are assumed to be renewed in time.
func (w *world) ages(s *State, i int) bool {
	m := &s.m[i]
	if l := w.content(s.store).leader; s.left[budLeaderEpochs] == 0 && l.lease != 0 && l.lease.member() == i &&
		(m.leaderLease.rev == l.rev || m.leaderLease.rev == 0) {
		return false // the bounds allow no further leader change
	}
	if m.leaderLease.rev != 0 || m.tok.armed != 0 || m.kept.status != reqNone ||
		s.ghost.active != 0 && int(s.ghost.member) == i {
		return true
	}
	for _, q := range m.req {
		if q.status != reqNone && q.status != reqEcho && w.txn(q.txn).kind.takes() {
			return true
		}
	}
	c := w.content(s.store)
	return c.leader.lease != 0 && c.leader.lease.member() == i || c.offers[i].present != 0
}

// isAttached reports whether a relevant key is attached to a lease.
func (w *world) isAttached(s *State, l leaseID) bool {
	c := w.content(s.store)
	o := c.offers[l.member()]
	return c.leader.lease == l || o.present != 0 && o.lease == l
}

func (w *world) grow(a *age) {
	if *a < expired {
		*a++
	}
	if *a == overdue && !w.cfg.Failsafe {
		*a = demoteDue
	}
}

// tick advances time for one member: its leases, leader lease, fencer deadline and requests in flight all age by one
// step. The fencer enforces an expired deadline immediately or, if the node is frozen, as the first action after the
// thaw.
func (w *world) tick(s *State, i int) bool {
	m := &s.m[i]
	if g := &s.ghost; g.active != 0 && int(g.member) == i {
		if w.grow(&g.age); g.age == expired {
			*g = ghost{}
		}
	}
	for g := range s.leases[i].age {
		l := mkLease(i, g)
		if s.leaseAlive(l) && (w.isAttached(s, l) || l == m.lease && m.leaderLease.rev != 0) {
			w.grow(&s.leases[i].age[g])
		}
	}
	stopped := m.frozen != 0 && w.cfg.ClockStops
	if m.leaderLease.rev != 0 && !stopped {
		w.grow(&m.leaderLease.age)
		w.grow(&m.leaderLease.promised)
	}
	if m.round.active != 0 {
		w.grow(&m.round.age)
	}
	if m.kept.status != reqNone {
		w.grow(&m.kept.age)
	}
	w.growRequests(m)
	if m.tok.armed != 0 && !stopped {
		w.grow(&m.tok.age)
		if m.frozen == 0 {
			w.deadline(s, i)
		}
	}
	return true
}

// growRequests ages the acquisitions in flight, which are dated from the renewal of their lease.
func (w *world) growRequests(m *member) {
	for r := range m.req {
		if q := &m.req[r]; q.status != reqNone && q.status != reqEcho && w.txn(q.txn).kind.takes() {
			w.grow(&q.age)
		}
	}
}

func (w *world) deadline(s *State, i int) {
	m := &s.m[i]
	if m.tok.armed == 0 || m.tok.age < fenceDue || w.cfg.Bug == BugFencerIgnoresDeadline {
		return
	}
	m.tok = token{}
	if m.server != serverDown {
		w.kill(s, i)
	}
}

// allExpired reports whether every leader lease that was renewed before now has ended, which corresponds to the wait of a
// member that saw the key deleted. The current leader may have renewed its lease since.
func (w *world) allExpired(s *State) bool {
	for j := range w.n {
		t := s.m[j].tok
		if leaderLease := s.m[j].leaderLease; leaderLease.rev == t.rev && leaderLease.promised < expired &&
			leaderLease.age >= fenceDue {
			continue // extended by failsafe promises
		}
		for _, q := range s.m[j].req {
			// This member acquired the deleted key but has not received the response yet.
			if q.status == reqDone && q.age < fenceDue && w.txn(q.txn).kind.takes() &&
				q.rev != w.content(s.store).leader.rev {
				return false
			}
		}
		if w.cfg.Bug == BugKeepAliveAlone {
			continue // its leader lease is never really verified again, regardless of its age
		}
		if t.armed != 0 && t.age < fenceDue && t.rev != w.content(s.store).leader.rev {
			return false
		}
	}
	return s.ghost.active == 0 || s.ghost.age >= fenceDue
}

// expire ends a lease and deletes the attached keys.
func (w *world) expire(s *State, l leaseID) {
	s.leases[l.member()].alive &^= 1 << l.generation()
	c := w.content(s.store)
	var t dcs.Txn
	if c.leader.rev != 0 && c.leader.lease == l {
		t.Then = append(t.Then, dcs.Op{Key: dcs.KeyLeader, Delete: true})
	}
	for i, o := range c.offers {
		if o.present != 0 && o.lease == l {
			t.Then = append(t.Then, dcs.Op{Key: dcs.OfferKey(nameOf(i)), Delete: true})
		}
	}
	if len(t.Then) > 0 {
		w.execute(s, t)
	}
}

// provable reports whether a renewal would confirm the leader lease now.
func (w *world) provable(s *State, i int) bool {
	m, l := &s.m[i], w.content(s.store).leader
	return l.rev == m.leaderLease.rev && (l.lease == m.leaderLease.lease || w.cfg.Bug == BugStaleLease) ||
		w.cfg.Bug == BugKeepAliveAlone
}

// mayRenew reports whether a renewal can start.
func (w *world) mayRenew(s *State, i int) bool {
	m := &s.m[i]
	if m.lease == 0 || !s.leaseAlive(m.lease) || w.cfg.NoRenew {
		return false
	}
	return m.leaderLease.rev == 0 ||
		min(m.leaderLease.age, m.leaderLease.promised) < demoteDue && m.leaderLease.lease == m.lease && w.provable(s, i)
}

// renew performs a renewal as one atomic step. The lease is dated from the start of the renewal.
func (w *world) renew(s *State, i int) bool {
	if !w.mayRenew(s, i) {
		return false
	}
	m := &s.m[i]
	s.leases[i].age[m.lease.generation()] = fresh
	w.extend(s, i, fresh)
	return true
}

func (w *world) renewSent(s *State, i int) bool {
	if !w.mayRenew(s, i) || s.m[i].leaderLease.rev == 0 {
		return false
	}
	m := &s.m[i]
	s.leases[i].age[m.lease.generation()] = fresh
	m.kept = request{status: reqSent, rev: m.leaderLease.rev}
	return true
}

func (w *world) renewed(s *State, i int) {
	m := &s.m[i]
	a, rev := m.kept.age, m.kept.rev
	m.kept = request{}
	if w.cfg.Bug == BugSentAtReceive {
		a = fresh
	}
	if m.leaderLease.rev == rev {
		w.extend(s, i, a)
	}
}

// extend extends the fencer's deadline and then the leader lease.
func (w *world) extend(s *State, i int, a age) {
	m := &s.m[i]
	if m.leaderLease.rev == 0 {
		return
	}
	if m.tok.armed != 0 && m.tok.rev == m.leaderLease.rev && a < fenceDue {
		m.tok.age = min(m.tok.age, a)
	}
	m.leaderLease.age = min(m.leaderLease.age, a)
}

func (w *world) grant(s *State, i int) bool {
	g := 0
	for g < 4 && (s.leases[i].alive&(1<<g) != 0 || s.usedLease(mkLease(i, g), w)) {
		g++
	}
	if g == 4 {
		w.truncated["leases"]++
		return false
	}
	s.leases[i].alive |= 1 << g
	s.leases[i].age[g] = fresh
	s.m[i].lease = mkLease(i, g)
	return true
}

// usedLease reports whether a lease ID is still referenced and therefore cannot be reused.
func (s *State) usedLease(l leaseID, w *world) bool {
	for i := range w.n {
		m := &s.m[i]
		c := w.content(m.snap)
		if m.tok.lease == l || m.leaderLease.lease == l || m.gap.lease == l || c.leader.lease == l ||
			c.leaderEpoch.lease == l {
			return true
		}
		for _, o := range c.offers {
			if o.lease == l {
				return true
			}
		}
	}
	c := w.content(s.store)
	return c.leader.lease == l || c.leaderEpoch.lease == l || c.gone.lease == l || s.ghost.lease == l || s.lateUses(l, w)
}

func (s *State) lateUses(l leaseID, w *world) bool {
	for _, t := range s.late {
		if !t.zero() && leaseOf(w.txn(t)) == l {
			return true
		}
	}
	return false
}

// startAgent starts a new incarnation of an agent. It recovers a leader lease only from the fencer's token, and only if
// the store confirms that token.
func (w *world) startAgent(s *State, i int) bool {
	m := &s.m[i]
	m.agent, m.snap = 1, w.shown(s, i)
	c := w.content(s.store)
	m.gap = w.gapAfter(gap{}, &content{}, c)
	m.frz.proven, m.voteSent = 0, m.frz.recorded
	if w.cfg.Bug == BugUnfreezeOnRestart && m.frz.recorded != 0 {
		m.frz, m.voteSent = freeze{}, 0
	}
	m.leaderLease.promised = expired
	t := m.tok
	if t.armed != 0 && t.age < fenceDue && c.leader.rev == t.rev && c.leader.lease == t.lease && s.leaseAlive(t.lease) {
		s.leases[t.lease.member()].age[t.lease.generation()] = fresh
		m.lease, m.tok.age = t.lease, fresh
		m.leaderLease = leaderLease{rev: t.rev, lease: t.lease, promised: expired}
		if int(c.leaderEpoch.holder) == i+1 {
			m.leaderLease.next = c.leaderEpoch.next
		}
		if w.cfg.Bug != BugTokenProven {
			w.rewrite(s, i, t.rev)
			m.snap = w.shown(s, i)
		}
		m.writing, m.syncRev = 2, w.content(s.store).sync.seen()
		return true
	}
	if w.cfg.Bug == BugAdoptByValue && int(c.leader.name) == i+1 && s.leaseAlive(c.leader.lease) {
		m.lease = c.leader.lease
		m.leaderLease = leaderLease{rev: c.leader.rev, lease: c.leader.lease, promised: expired}
		w.arm(s, i)
	}
	return true
}

// rewrite rewrites the member's leader key with the same lease. Earlier requests that compare the key's revision can
// then no longer commit.
func (w *world) rewrite(s *State, i int, rev revision) {
	m := &s.m[i]
	c := w.content(s.store).cluster()
	leaderLease := election.LeaderLease{Revision: int64(rev), Lease: c.Leader.Lease}
	if !w.execute(s, dcs.RewriteLeader(c, leaderLease, nameOf(i))) || m.leaderLease.rev != rev {
		return
	}
	m.leaderLease.rev = w.content(s.store).leader.rev
	if m.tok.armed != 0 {
		m.tok.rev = m.leaderLease.rev
	}
}

// killAgent kills an agent. Its requests in flight may still reach the store.
func (w *world) killAgent(s *State, i int) bool {
	m := &s.m[i]
	if m.agent == 0 || !w.spend(s, budAgentKill) {
		return false
	}
	w.endAgent(s, i)
	return true
}

// endAgent discards the state that does not survive the agent's process.
func (w *world) endAgent(s *State, i int) {
	m := &s.m[i]
	for _, q := range m.req {
		if q.status == reqSent {
			w.later(s, q.txn)
		}
	}
	keep := *m
	*m = member{
		tok: keep.tok, promise: w.keptPromise(keep.promise), frozen: keep.frozen, cut: keep.cut, server: keep.server,
		clean: keep.clean, signal: keep.signal, lag: keep.lag, wal: keep.wal, up: keep.up, recv: keep.recv,
		conn: keep.conn, data: keep.data, pub: keep.pub, now: keep.now, before: keep.before, frz: keep.frz,
		noSync: keep.noSync,
	}
	m.leaderLease.promised = expired
}
