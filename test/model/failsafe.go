package model

import "github.com/pgha/pgha/internal/election"

// promiseSteps generates the responses to a leader that cannot reach the store. Responses may be late, so a round is
// dated from its start.
func (x *expansion) promiseSteps(i int) {
	w, m := x.w, &x.s.m[i]
	if m.promise != 0 && w.promiseExpired(x.s, i) {
		x.do(stPromiseExpired, i, 0, func(s *State) bool { s.m[i].promise = 0; return true })
	}
	if !m.agentUp() || m.round.active == 0 {
		return
	}
	all := w.content(m.snap).failsafe.mask &^ (1 << i)
	if m.round.given == all {
		x.do(stRoundDone, i, 0, func(s *State) bool { w.roundDone(s, i); return true })
		return
	}
	for j := range w.n {
		if all&^m.round.given&(1<<j) != 0 && x.s.m[j].agentUp() {
			x.do(stPromise, j, i, func(s *State) bool { return w.givePromise(s, j, i) })
		}
	}
}

// givePromise checks election.MayPromise and records the promise in the fencer before responding. A refusal does not
// end the round; the leader lease simply runs into its margin.
func (w *world) givePromise(s *State, j, requester int) bool {
	m := &s.m[j]
	if m.promise != 0 && int(m.promise) != requester+1 {
		return false // the model tracks only one promise per member
	}
	k := w.key(s, j)
	v := w.view(&k)
	if w.cfg.Bug == BugPromiseRacing || w.cfg.Bug == BugPromiseAndRace {
		v.Racing = false
	}
	if election.MayPromise(v, nameOf(requester)) != "" {
		return false
	}
	m.promise = uint8(requester + 1)
	s.m[requester].round.given |= 1 << j
	return true
}

// roundDone completes a round in which all members promised. The leader lease is extended from the start of the round.
func (w *world) roundDone(s *State, i int) {
	m := &s.m[i]
	a := m.round.age
	m.round = round{}
	if m.leaderLease.rev == 0 || min(m.leaderLease.age, m.leaderLease.promised) >= demoteDue {
		return
	}
	m.leaderLease.promised = min(m.leaderLease.promised, a)
	if m.tok.armed != 0 && m.tok.rev == m.leaderLease.rev && a < fenceDue {
		m.tok.age = min(m.tok.age, a)
	}
}

// promiseExpired reports whether a promise may have expired. A promise lasts one TTL from its receipt, which is no earlier
// than the start of its round. It therefore outlasts a leader lease that depends on it, and any round that could still
// produce such a lease.
func (w *world) promiseExpired(s *State, j int) bool {
	i := int(s.m[j].promise) - 1
	a := &s.m[i]
	if a.round.active != 0 && a.round.given&(1<<j) != 0 && a.round.age < fenceDue {
		return false
	}
	if a.leaderLease.rev == 0 { // the agent has exited, but the token may depend on the promise
		return a.tok.armed == 0 || a.tok.age >= fenceDue
	}
	return a.leaderLease.promised >= fenceDue || a.leaderLease.age <= a.leaderLease.promised
}

// keptPromise returns the promise that survives an agent's exit. The fencer stores it.
func (w *world) keptPromise(p uint8) uint8 {
	if w.cfg.Bug == BugPromiseForgotten {
		return 0
	}
	return p
}
