package model

// stepKind is the type of a transition.
type stepKind uint8

const (
	stDecide stepKind = iota
	stRefresh
	stSee
	stJob
	stExecute  // a request is executed and its response delivered
	stProcess  // a request is executed; its response is in flight
	stResponse // the response arrives
	stLostDone // executed, but the agent sees an unknown outcome
	stLostLate // not executed yet, and the agent sees an unknown outcome
	stLate     // a request with an unknown outcome is executed late
	stInvalidate
	stProbes // a round of probes ends in a decision; arg is the set of responders
	stReplicate
	stPromoted
	stStopped
	stCleared // the remaining processes of a crashed server exit
	stReplayed
	stProveFrozen
	stSetSync
	stProveSync
	stUnproven
	stWrite
	stTick
	stRenew
	stRenewSent
	stRenewed
	stExpire
	stWaited
	stLeaseLost
	stGrant
	stKillAgent
	stStartAgent
	stCrash
	stFreezeNode
	stThawNode
	stCut
	stHeal
	stSwitchover
	stFailover
	stDelete
	stGhost
	stReclone
	stNoSync
	stAbsent
	stPublish
	stPromise // member who makes a failsafe promise to member arg
	stPromiseExpired
	stRoundDone
	stRestore
	stPartition
	stStuck
	stLoseWAL   // arg is the number of records that remain
	stStabilize // arg is the set of members that stay connected from now on
	numSteps
)

// step is a transition: its kind, the acting member and an argument.
type step struct {
	kind     stepKind
	who, arg uint8
}

func (t step) pack() uint32 { return uint32(t.kind) | uint32(t.who)<<8 | uint32(t.arg)<<16 }

func unpack(x uint32) step { return step{stepKind(x), uint8(x >> 8), uint8(x >> 16)} }

// fault reports whether a step is a fault or an operator's request. Liveness is required once these steps stop.
func (t step) fault() bool {
	switch t.kind {
	case stLostDone, stLostLate, stKillAgent, stCrash, stFreezeNode, stCut, stSwitchover, stFailover, stDelete, stGhost,
		stReclone, stNoSync, stAbsent, stTick, stRestore, stPartition, stStuck, stLoseWAL:
		return true
	default:
		return false
	}
}

// expansion generates the successors of a state.
type expansion struct {
	w    *world
	s    *State
	next State
	emit func(step, *State)
}

func (w *world) successors(s *State, emit func(step, *State)) {
	x := &expansion{w: w, s: s, emit: emit}
	for i := range w.n {
		x.agentSteps(i)
		x.serverSteps(i)
		x.voteSteps(i)
		if w.cfg.Clock {
			x.clockSteps(i)
		}
		if w.cfg.Failsafe {
			x.promiseSteps(i)
		}
		x.memberFaults(i)
	}
	x.clientSteps()
	x.storeSteps()
	x.operatorSteps()
	if w.cfg.Stabilize && s.stable.who == 0 {
		x.stabilizeSteps()
	}
}

// do applies change to a copy of the state and emits the result, unless change returns false.
func (x *expansion) do(kind stepKind, who, arg int, change func(*State) bool) {
	if x.s.stable.who != 0 && (step{kind: kind}).fault() {
		return
	}
	x.next = *x.s
	if !change(&x.next) || x.next.broken == outOfBounds || x.next == *x.s {
		return
	}
	x.w.acks(&x.next)
	x.w.tidy(&x.next)
	x.w.reduce(&x.next)
	x.emit(step{kind, uint8(who), uint8(arg)}, &x.next)
}

func (x *expansion) agentSteps(i int) {
	w, m := x.w, &x.s.m[i]
	if !m.agentUp() {
		if m.agent != 0 { // the node is frozen, but its requests are still in flight
			for r := range m.req {
				if m.req[r].status == reqSent {
					x.do(stProcess, i, r, func(s *State) bool { return w.process(s, i, r) })
				}
			}
		}
		return
	}
	if w.inactive(x.s, i) {
		x.requestSteps(i)
		return
	}
	stale := w.stale(x.s, i)
	for _, leaderStatus := range w.leaderStatuses(x.s, i) {
		p := w.planFor(x.s, i, leaderStatus)
		if p.acts() {
			x.do(stDecide, i, int(leaderStatus), func(s *State) bool { return w.applyPlan(s, i, p) })
		}
		if stale {
			x.do(stRefresh, i, int(leaderStatus), func(s *State) bool {
				w.refresh(s, i)
				return w.decide(s, i, leaderStatus)
			})
		}
		if p.wantsProbes {
			x.probeSteps(i, leaderStatus)
		}
	}
	if stale {
		x.do(stSee, i, 0, func(s *State) bool {
			w.refresh(s, i)
			return w.actsImmediately(s, i)
		})
	}
	if m.job.kind != jobNone {
		x.do(stJob, i, 0, func(s *State) bool { return w.jobStep(s, i) })
	}
	x.requestSteps(i)
	if m.pub != m.data && m.wal.n != 0 {
		x.do(stPublish, i, 0, func(s *State) bool { s.m[i].pub = s.m[i].data; return true })
	}
	if m.giving == 2 {
		x.do(stInvalidate, i, 0, func(s *State) bool { w.invalidate(s, i); return true })
	}
	if m.lease == 0 {
		x.do(stGrant, i, 0, func(s *State) bool { return w.grant(s, i) })
	}
	x.changeSteps(i)
}

// inactive reports whether a member has no further role within the remaining bounds.
func (w *world) inactive(s *State, i int) bool {
	limit := w.cfg.Left[budLeaderEpochs]
	return !w.cfg.Tail && limit > 0 && s.left[budLeaderEpochs] == 0 && int(w.content(s.store).leader.name) != i+1
}

func (x *expansion) requestSteps(i int) {
	w := x.w
	for r := range x.s.m[i].req {
		switch q := x.s.m[i].req[r]; q.status {
		case reqSent:
			x.do(stExecute, i, r, func(s *State) bool { return w.process(s, i, r) && w.responded(s, i, r) })
			if w.cfg.Split {
				x.do(stProcess, i, r, func(s *State) bool { return w.process(s, i, r) })
			}
			if x.s.left[budUnknown] > 0 {
				x.do(stLostDone, i, r, func(s *State) bool {
					return w.spend(s, budUnknown) && w.process(s, i, r) && w.unknown(s, i, r)
				})
				x.do(stLostLate, i, r, func(s *State) bool {
					return w.spend(s, budUnknown) && w.later(s, s.m[i].req[r].txn) && w.unknown(s, i, r)
				})
			}
		case reqDone, reqNot:
			x.do(stResponse, i, r, func(s *State) bool { return w.responded(s, i, r) })
			if x.s.left[budUnknown] > 0 {
				x.do(stLostDone, i, r, func(s *State) bool { return w.spend(s, budUnknown) && w.unknown(s, i, r) })
			}
		}
	}
}

// leaderStatus is a member's view of the leader's health at the time of a decision. Any value is possible at any time,
// so it is not part of the state.
type leaderStatus uint8

const (
	leaderOK   leaderStatus = 0
	leaderLost leaderStatus = 1 // no response within the failover timeout
	frozenLong leaderStatus = 2 // in addition, frozen for longer than the freeze timeout
)

// leaderStatuses returns the statuses that can affect a member's decision. No failover follows the last leader epoch
// that the bounds allow, so losing that leader has no effect.
func (w *world) leaderStatuses(s *State, i int) []leaderStatus {
	m := &s.m[i]
	switch {
	case !w.sync() || m.leaderLease.rev != 0 || s.left[budLeaderEpochs] == 0 && m.frz.recorded == 0 || !w.mayLose(s, i):
		return []leaderStatus{leaderOK}
	case m.frz.recorded != 0:
		return []leaderStatus{leaderOK, leaderLost, leaderLost | frozenLong}
	}
	return []leaderStatus{leaderOK, leaderLost}
}

func (w *world) setLeaderStatus(s *State, i int, status leaderStatus) {
	m := &s.m[i]
	m.lost, m.frz.old = 0, 0
	if status&leaderLost != 0 {
		m.lost = w.content(m.snap).leaderEpoch.rev
	}
	if status&frozenLong != 0 {
		m.frz.old = 1
	}
}

// planFor returns a member's plan for the given leader status.
func (w *world) planFor(s *State, i int, status leaderStatus) *planned {
	w.setLeaderStatus(s, i, status)
	p := w.plan(w.key(s, i))
	w.setLeaderStatus(s, i, leaderOK)
	return p
}

// actsImmediately reports whether a member's next decision would take effect immediately, so that its timing matters.
func (w *world) actsImmediately(s *State, i int) bool {
	for _, status := range w.leaderStatuses(s, i) {
		if w.planFor(s, i, status).immediate {
			return true
		}
	}
	return false
}

// probeSteps ends a round of probes with every possible set of responses, each followed by a decision. A reachable
// member that does not respond consumes a budget. While there is a leader, responses report only whether the responder
// has lost it.
func (x *expansion) probeSteps(i int, status leaderStatus) {
	w := x.w
	could, lose := 0, 0
	for j := range w.n {
		if j != i && x.s.m[j].agentUp() && x.s.m[i].cut != 2 && x.s.m[j].cut != 2 {
			could |= 1 << j
		}
		if w.mayLose(x.s, j) {
			lose |= 1 << j
		}
	}
	for set := could; ; set = (set - 1) & could {
		for lost := set & lose; ; lost = (lost - 1) & set & lose {
			x.do(stProbes, i|int(status)<<4, set|lost<<4, func(s *State) bool {
				if set != could && !w.spend(s, budLostProbe) {
					return false
				}
				w.collectResponses(s, i, set, lost)
				w.decide(s, i, status)
				s.m[i].probes = probes{} // the responses expire immediately, and a later decision probes again
				return true
			})
			if lost == 0 || !w.sync() {
				break
			}
		}
		if set == 0 {
			return
		}
	}
}

func (w *world) collectResponses(s *State, i, set, lost int) {
	var p probes
	p.state = 1
	leads := w.content(s.m[i].snap).leader.rev != 0
	for j := range w.n {
		if set&(1<<j) == 0 {
			continue
		}
		o := &s.m[j]
		if w.sync() && o.leaderLease.rev == 0 {
			p.ans[j].lost = w.planFor(s, j, leaderLost*leaderStatus(lost>>j&1)).lost
		}
		w.setLeaderStatus(s, j, leaderOK)
		a := &p.ans[j]
		a.ok = 1
		if leads {
			continue
		}
		k := w.key(s, j)
		a.timeline, a.length = k.timeline, k.end
		switch o.server {
		case serverPrimary, serverStopping, serverOrphan:
			a.role = 1
		case serverStandby:
			a.barred = flag(w.plan(k).barred)
		default: // the agent responds, but its server is not running
		}
	}
	s.m[i].probes = p
}

func (x *expansion) serverSteps(i int) {
	w, m := x.w, &x.s.m[i]
	if m.frozen != 0 {
		return
	}
	switch m.server {
	case serverStandby:
		reports := m.recv != m.conn && x.w.mayWaitForStandby(x.s) || m.restarted != 0
		if x.s.streams(i) && (reports || m.wal.n < x.s.m[m.recv-1].wal.n) {
			x.do(stReplicate, i, 0, func(s *State) bool { return w.replicate(s, i) })
		}
		if x.s.left[budArchive] > 0 && m.up != 0 && m.frz.restoreOff == 0 {
			x.do(stRestore, i, 0, func(s *State) bool { return w.restore(s, i) })
		}
		if m.lag != 0 {
			x.do(stReplayed, i, 0, func(s *State) bool { s.m[i].lag = 0; return true })
		}
	case serverPromoting:
		x.do(stPromoted, i, 0, func(s *State) bool { w.finishPromotion(s, i); return true })
	case serverStopping:
		x.do(stStopped, i, 0, func(s *State) bool { s.m[i].server = serverDown; return true })
	case serverDown, serverPrimary:
	case serverOrphan:
		x.do(stCleared, i, 0, func(s *State) bool { w.kill(s, i); return true })
	}
}

// replicate delivers the next record to a standby. PostgreSQL checks only the timeline number and position, so the
// rules must ensure that the histories agree.
func (w *world) replicate(s *State, i int) bool {
	m := &s.m[i]
	src := &s.m[m.recv-1]
	if !m.wal.prefixOf(&src.wal) {
		s.broken = uint8(violDivergence)
		return true
	}
	m.conn = m.recv
	if m.wal.n < src.wal.n {
		m.wal.append(src.wal.e[m.wal.n])
	}
	if m.wal.n == src.wal.n && src.server == serverPrimary {
		m.restarted = 0
	}
	if src.server == serverPrimary && m.wal.timeline() == src.wal.timeline() {
		m.frz.restoreOff = m.frz.recorded // it streams from its new leader, on that leader's timeline
	}
	return true
}

func (x *expansion) voteSteps(i int) {
	w, m := x.w, &x.s.m[i]
	if !w.sync() || !m.agentUp() || m.frz.recorded == 0 {
		return
	}
	if m.frz.proven == 0 && m.server == serverStandby && (m.lag == 0 || w.cfg.Bug == BugVoteAfterRestart) {
		x.do(stProveFrozen, i, 0, func(s *State) bool { w.proveFrozen(s, i); return true })
	}
}

func (x *expansion) clientSteps() {
	w := x.w
	for c := range x.s.commits {
		if x.s.commits[c].state == commitNone {
			if x.s.left[budCommit] > 0 && (c == 0 || x.s.commits[c-1].state != commitNone) {
				for i := range w.n {
					x.do(stWrite, i, c, func(s *State) bool { return w.write(s, i, c) })
				}
			}
		}
	}
}

func (w *world) write(s *State, i, c int) bool {
	m := &s.m[i]
	if m.server != serverPrimary || m.frozen != 0 || !w.spend(s, budCommit) {
		return false
	}
	if !m.wal.append(mkRecord(m.wal.timeline(), uint8(c))) {
		w.truncated["log"]++
		return false
	}
	s.commits[c] = commit{state: commitWaits, origin: uint8(i)}
	return true
}

// acks acknowledges every commit that can be acknowledged. More acknowledged commits only strengthen the invariants, so
// the earliest time is the worst case. Any process may use any setting that is not verified as replaced.
func (w *world) acks(s *State) {
	for c := range s.commits {
		k := &s.commits[c]
		if k.state != commitWaits {
			continue
		}
		i := int(k.origin)
		m := &s.m[i]
		pos := m.wal.position(c)
		if !m.writable() || m.frozen != 0 || pos == 0 {
			continue
		}
		if w.confirmed(s, i, m.now, pos) || w.confirmed(s, i, m.before[0], pos) || w.confirmed(s, i, m.before[1], pos) {
			k.state = commitAcked
			w.checkAck(s, i, c)
		}
	}
}

// confirmed reports whether as many standbys as a setting requires have confirmed a position.
func (w *world) confirmed(s *State, i int, set setting, pos uint8) bool {
	n := uint8(0)
	for j := range w.n {
		o := &s.m[j]
		if set.mask&(1<<j) != 0 && int(o.conn) == i+1 && o.wal.n >= pos && o.wal.common(&s.m[i].wal) >= pos {
			n++
		}
	}
	return n >= set.wait
}
