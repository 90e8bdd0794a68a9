package model

// stable describes the period after the last fault, once it has begun. who is the set of members that can reach each
// other, and lost counts how often one of them has lost the leader key since. L3 states that a leader which is
// reachable by as many members as its commits wait for loses the key at most once more, through votes that were cast
// earlier. The key may pass to a member that is unreachable, and the connected members may then reclaim it.
type stable struct{ who, lost uint8 }

// fault reports whether events of this kind count against the total fault budget.
func (b budget) fault() bool {
	switch b {
	case budAgentKill, budServerCrash, budUnknown, budFreezeNode, budPartition, budStuck, budReclone:
		return true
	default:
		return false
	}
}

// mayLose reports whether member i may lose contact with the leader now. Most configurations allow this at any time.
// With Config.Caused it requires a fault: the leader's node is frozen, either node is partitioned, or neither the
// leader's agent nor its server is running. In the stable period, connected members stay connected.
func (w *world) mayLose(s *State, i int) bool {
	c := w.content(s.m[i].snap)
	h := int(c.leader.name) - 1
	if s.stable.who != 0 && h >= 0 && s.stable.who&(1<<i) != 0 && s.stable.who&(1<<h) != 0 {
		return false
	}
	if !w.cfg.Caused || h < 0 || h == i {
		return true
	}
	o := &s.m[h]
	return s.m[i].cut == 2 || o.cut == 2 || o.frozen != 0 || o.agent == 0 && !o.runs()
}

// stabilizeSteps starts the stable period, once for each set of members that contains a healthy leader and, from each
// published set, as many members as commits wait for.
func (x *expansion) stabilizeSteps() {
	w, s := x.w, x.s
	c := w.content(s.store)
	h := int(c.leader.name) - 1
	if h < 0 {
		return
	}
	l := &s.m[h]
	if !l.agentUp() || l.leaderLease.rev != c.leader.rev || l.server != serverPrimary {
		return
	}
	for who := 1; who < 1<<w.n; who++ {
		enough := who&(1<<h) != 0
		for n := range c.sync.sets {
			set := &c.sync.set[n]
			enough = enough && bits(set.mask&uint8(who)) >= set.wait
		}
		for i := range w.n {
			enough = enough && (who&(1<<i) == 0 || s.m[i].agentUp() && s.m[i].cut == 0)
		}
		if enough {
			x.do(stStabilize, 0, who, func(s *State) bool { s.stable.who = uint8(who); return true })
		}
	}
}
