package model

import "github.com/pgha/pgha/internal/dcs"

// This file implements state space reductions that preserve all behavior. Config.Full disables them, and a test
// compares the results. There is no symmetry reduction, because the rules break ties by member name.

// reduce maps indistinguishable states to one canonical form.
func (w *world) reduce(s *State) {
	if w.cfg.Full {
		return
	}
	for i := range w.n {
		w.resolve(s, i)
		sortRequests(&s.m[i].req)
		w.forget(s, i)
		w.settle(&s.m[i])
		w.idle(s, i)
	}
	if !w.mayWaitForStandby(s) {
		for i := range w.n {
			s.m[i].conn = 0 // irrelevant, because no commit can wait for a confirmation
		}
	}
	if w.cfg.Left[budFaults] > 0 && s.left[budFaults] == 0 || s.stable.who != 0 {
		for b := range s.left {
			if budget(b).fault() ||
				s.stable.who != 0 && budget(b) != budFreeze && budget(b) != budVote && budget(b) != budLeaderEpochs {
				s.left[b] = 0 // the remaining budget can no longer be used
			}
		}
	}
	// Remove requests with an unknown outcome that can no longer commit, and sort the rest.
	for n := range s.late {
		if !s.late[n].zero() && w.void(s, s.late[n]) {
			s.late[n] = ref{}
		}
	}
	if s.late[0].index() < s.late[1].index() {
		s.late[0], s.late[1] = s.late[1], s.late[0]
	}
	if s.left[budLeaderEpochs] == 0 && !w.cfg.Tail {
		// No member freezes against the last leader that the bounds allow, so no member votes.
		s.left[budFreeze], s.left[budVote] = 0, 0
	}
}

// sortRequests puts the request slots in canonical order. Steps refer to a slot by index, but only its content matters.
func sortRequests(r *[2]request) {
	a, b := &r[0], &r[1]
	if x, y := a.txn.index(), b.txn.index(); x < y || x == y && a.status < b.status {
		*a, *b = *b, *a
	}
}

// void reports whether a transaction can never commit because it compares an outdated revision; revisions only
// increase. A comparison with an absent key or with a lease may still become true.
func (w *world) void(s *State, t ref) bool {
	k := [2]ref{s.store, t}
	v, ok := w.voids[k]
	if !ok {
		c := w.content(s.store)
		for _, cmp := range w.txn(t).txn.If {
			v = v || cmp.Kind == dcs.CmpModRevision && cmp.Revision != 0 && !c.mayBe(cmp.Key, revision(cmp.Revision))
		}
		w.voids[k] = v
	}
	return v
}

// mayBe reports whether a key has, or can still have, the given revision.
func (c *content) mayBe(key string, rev revision) bool {
	if at, _ := c.revisionOf(key); at != 0 {
		return at == rev
	}
	return false // the key is absent, and any write assigns a new revision
}

// resolve immediately fails a request that can no longer commit. Only the sender is affected: it may send the request
// again, and other members cannot observe whether it does. Requests whose response has further effects (a sync key
// write, a release or a handover) are not resolved early.
func (w *world) resolve(s *State, i int) {
	m := &s.m[i]
	for r := range m.req {
		if q := &m.req[r]; q.status == reqSent || q.status == reqNot {
			tx := w.txn(q.txn)
			if !tx.kind.quiet() || q.status == reqSent && !w.void(s, q.txn) {
				continue
			}
			if tx.kind.takes() {
				m.racing = 0
			}
			*q = request{}
		}
	}
}

// quiet reports whether a failure of this kind of transaction has no further effect.
func (k txnKind) quiet() bool {
	return k == txnPlain || k == txnAcquire || k == txnQuorumFailover || k == txnVote || k == txnWithdraw
}

// forget clears the state of an agent that makes no more decisions. Its server, fencer and requests remain active.
func (w *world) forget(s *State, i int) {
	m := &s.m[i]
	if !w.inactive(s, i) || m.agent == 0 || w.cfg.Failsafe {
		return
	}
	m.snap, m.gap, m.div, m.divFor, m.handFail = w.shown(s, i), gap{}, 0, 0, 0
	m.dataIDs, m.barrier, m.writing, m.syncRev = [maxMembers]uint8{}, 0, 0, 0
	m.isApplied, m.changing, m.job = 0, changing{}, job{kind: m.job.kind}
	for r := range m.req {
		if q := &m.req[r]; q.status == reqEcho {
			*q = request{}
		}
	}
}

// settle clears the tracked settings of a server that is not a primary. No commit waits for them, and the next start or
// promotion reads the files again.
func (w *world) settle(m *member) {
	if m.server == serverPrimary || m.server == serverPromoting || m.server == serverOrphan {
		return
	}
	m.isApplied, m.barrier, m.dataIDs, m.changing = 0, 0, [maxMembers]uint8{}, changing{}
	m.before = [2]setting{m.now, m.now}
}

// idle resets the age of leases that back neither a key nor a leader lease. Their members renew them routinely, so they
// are fresh when a key is attached later.
func (w *world) idle(s *State, i int) {
	leaderLease := s.m[i].leaderLease
	for g := range s.leases[i].age {
		if l := mkLease(i, g); !s.leaseAlive(l) ||
			!w.isAttached(s, l) && (leaderLease.rev == 0 || l != s.m[i].lease && l != leaderLease.lease) {
			s.leases[i].age[g] = fresh
		}
	}
}

// projection is the cache key for the store's content as seen by one member.
type projection struct {
	store  ref
	member uint8
	holds  bool
}

// shown returns the part of the store's content that a member's snapshot retains.
func (w *world) shown(s *State, i int) ref {
	c := w.content(s.store)
	g := projection{s.store, uint8(i), s.m[i].leaderLease.rev != 0 && s.m[i].leaderLease.rev == c.leader.rev}
	r, ok := w.views[g]
	if !ok {
		kept := *c
		if g.holds {
			kept = kept.withoutVotes(i)
		}
		if !w.cfg.Full {
			kept = kept.shownTo(i)
		}
		r = w.intern(kept)
		w.views[g] = r
	}
	return r
}

// stale reports whether the store has changes that a member has not seen.
func (w *world) stale(s *State, i int) bool { return s.m[i].snap != w.shown(s, i) }

// withoutVotes removes the other members' votes, which gives the leader's view. The real leader ignores votes against
// it, except that it allows the voters a longer timeout.
func (c content) withoutVotes(but int) content {
	for j := range c.votes {
		if j != but {
			c.votes[j] = voteKey{}
		}
	}
	return c
}

// shownTo removes data that the rules cannot see (the last write of an absent key, and the previously deleted leader
// key) or never read (other members' votes that are not against the current leader epoch, which the rules filter out
// before every use).
func (c content) shownTo(i int) content {
	for j := range c.votes {
		v := &c.votes[j]
		if v.present == 0 || j != i && (v.of == 0 || v.of != c.leaderEpoch.rev || v.epoch != c.leaderEpoch.epoch) {
			*v = voteKey{}
		}
		if c.offers[j].present == 0 {
			c.offers[j] = offerKey{}
		}
	}
	if c.sync.present == 0 {
		c.sync = syncKey{}
	}
	c.gone = leaderKey{}
	return c
}

// mayWaitForStandby reports whether a commit is waiting, or may later wait, for a standby's confirmation.
func (w *world) mayWaitForStandby(s *State) bool {
	if s.left[budCommit] > 0 || w.cfg.Full {
		return true
	}
	for _, c := range s.commits {
		if c.state == commitWaits {
			return true
		}
	}
	return false
}
