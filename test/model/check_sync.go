package model

// checkSync checks I-04, I-06, I-07, I-08, I-09, I-10 and I-14.
func (w *world) checkSync(s *State) violation {
	c := w.content(s.store)
	for i := range w.n {
		v := &c.votes[i]
		if v.of == 0 || v.data != s.m[i].data || v.of != c.leaderEpoch.rev || v.epoch != c.leaderEpoch.epoch {
			continue // the vote is against an earlier epoch or key revision, so no failover can count it
		}
		if s.m[i].wal.n > v.pos {
			return violFrozenMoved
		}
	}
	if c.sync.has != 0 && c.leader.rev != 0 && c.sync.rev>>4 >= c.leader.rev>>4 && c.sync.leader != c.leader.name {
		return violStaleSync
	}
	if w.holderLacks(s, c) {
		return violHolderLacks
	}
	if v := w.checkQuorum(s, c); v != violNone {
		return v
	}
	// Other seeded bugs must be found by the commit that they lose, which takes more steps.
	if (w.cfg.Bug == NoBug || w.cfg.Bug == BugFrozenVoterConfirms) && w.confirmsFormerLeader(s, c) {
		return violConfirmed
	}
	return w.checkInherit(s, c)
}

// confirmsFormerLeader reports whether heartbeats sent in this state would keep a replaced primary healthy (hazard 12).
func (w *world) confirmsFormerLeader(s *State, c *content) bool {
	for i := range w.n {
		m := &s.m[i]
		replaced := c.leader.name != 0 && int(c.leader.name) != i+1
		leads := m.server == serverPrimary && m.leaderLease.rev != 0 && !m.snap.zero()
		if !replaced || !leads || m.writing != 0 { // the set of a pending write counts too, and is not in the state
			continue
		}
		known := &w.content(m.snap).sync
		if known.sets == 0 || int(known.leader) != i+1 {
			continue
		}
		set := &known.set[known.sets-1]
		if bits(set.mask&^w.confirming(s, m.leaderLease.rev)) < set.quorum {
			return true
		}
	}
	return false
}

// confirming returns the mask of the members whose heartbeats confirm the given leader key.
func (w *world) confirming(s *State, key revision) (mask uint8) {
	for j := range w.n {
		m := &s.m[j]
		free := m.frz.recorded == 0 && m.voteSent == 0 || w.cfg.Bug == BugFrozenVoterConfirms
		if free && !m.snap.zero() && w.content(m.snap).leaderEpoch.rev == key {
			mask |= 1 << j
		}
	}
	return mask
}

// holderLacks reports whether the leader runs as a primary and lacks an acknowledged commit.
func (w *world) holderLacks(s *State, c *content) bool {
	if c.leader.name == 0 {
		return false
	}
	h := &s.m[c.leader.name-1]
	if h.server != serverPrimary {
		return false
	}
	for k := range s.commits {
		if s.commits[k].state == commitAcked && h.wal.position(k) == 0 {
			return true
		}
	}
	return false
}

// satisfied reports whether a set of members has enough votes for a quorum failover. If complete is true, the winner has
// all commits of the earlier epochs, and needs no quorum of the inherited sets.
func (k *syncKey) satisfied(s *State, mask uint8, complete bool) bool {
	if k.has == 0 || k.sets == 0 {
		return false
	}
	for n := range k.sets {
		set := &k.set[n]
		votes := uint8(0)
		for j := range maxMembers {
			if mask&set.mask&(1<<j) != 0 && s.m[j].data == set.data[j] && s.m[j].wal.n != 0 {
				votes++
			}
		}
		if votes < set.quorum && (set.wait > 0 || !complete) {
			return false
		}
	}
	return true
}

// checkQuorum verifies, for each setting that a process of the leader may be using, that every failover quorum includes
// one of the standbys that confirm a commit.
func (w *world) checkQuorum(s *State, c *content) violation {
	if c.leader.name == 0 {
		return violNone
	}
	h := int(c.leader.name) - 1
	m := &s.m[h]
	if m.server != serverPrimary || m.leaderLease.rev != c.leader.rev {
		return violNone
	}
	all := uint8(1<<w.n-1) &^ (1 << h)
	for _, set := range [3]setting{m.now, m.before[0], m.before[1]} {
		for write := uint8(0); write <= all; write++ {
			if write&^(set.mask&all) != 0 || bits(write) != set.wait {
				continue
			}
			if c.sync.satisfied(s, all&^write, true) {
				return violQuorum
			}
		}
	}
	return violNone
}

func bits(x uint8) uint8 {
	n := uint8(0)
	for ; x != 0; x &= x - 1 {
		n++
	}
	return n
}

// checkInherit verifies that the next quorum failover would be safe: in every set of members with enough votes, the
// most advanced member has all acknowledged commits.
func (w *world) checkInherit(s *State, c *content) violation {
	if c.sync.has == 0 {
		return violNone
	}
	h := uint8(0)
	if c.leader.name != 0 {
		h = 1 << (c.leader.name - 1)
	}
	all := uint8(1<<w.n-1) &^ h
	for j := range w.n {
		all &^= s.m[j].restarted << j // such a vote decides only together with the last leader's position
	}
	for mask := uint8(1); mask <= all; mask++ {
		if mask&^all != 0 || !c.sync.satisfied(s, mask, false) {
			continue
		}
		best := -1
		for j := range w.n {
			if mask&(1<<j) == 0 {
				continue
			}
			if best < 0 || further(&s.m[j].wal, &s.m[best].wal) {
				best = j
			}
		}
		for k := range s.commits {
			if s.commits[k].state == commitAcked && s.m[best].wal.position(k) == 0 {
				return violInherit
			}
		}
	}
	return violNone
}

func further(a, b *walLog) bool {
	if a.timeline() != b.timeline() {
		return a.timeline() > b.timeline()
	}
	return a.n > b.n
}
