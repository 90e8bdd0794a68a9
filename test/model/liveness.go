package model

import "fmt"

// Liveness is checked on completely explored configurations: from every state, a good state must be reachable without
// further faults. Because the state space is finite, a good state is then always reached under fair scheduling, in
// which a repeatedly enabled step is eventually taken. This does not bound the time.

// graph stores the fault-free transitions and marks the good states.
type graph struct {
	from, to []uint32
	good     []bool
	goal     func(*world, *State) bool
}

func (g *graph) visit(id uint32, s *State, w *world) {
	if g == nil {
		return
	}
	for int(id) >= len(g.good) {
		g.good = append(g.good, false)
	}
	g.good[id] = g.goal(w, s)
}

func (g *graph) add(from, to uint32, t step) {
	if g == nil || t.fault() {
		return
	}
	g.from, g.to = append(g.from, from), append(g.to, to)
}

// stuck returns the states from which no good state is reachable.
func (g *graph) stuck() []uint32 {
	// Build the reverse edges in compressed sparse row format.
	first := make([]uint32, len(g.good)+1)
	for _, t := range g.to {
		first[t+1]++
	}
	for i := range g.good {
		first[i+1] += first[i]
	}
	into := make([]uint32, len(g.to))
	next := append([]uint32(nil), first...)
	for n, t := range g.to {
		into[next[t]] = g.from[n]
		next[t]++
	}
	reach := append([]bool(nil), g.good...)
	var queue []uint32
	for i, ok := range reach {
		if ok {
			queue = append(queue, uint32(i))
		}
	}
	for len(queue) > 0 {
		at := queue[len(queue)-1]
		queue = queue[:len(queue)-1]
		for _, f := range into[first[at]:first[at+1]] {
			if !reach[f] {
				reach[f] = true
				queue = append(queue, f)
			}
		}
	}
	var out []uint32
	for i, ok := range reach {
		if !ok {
			out = append(out, uint32(i))
		}
	}
	return out
}

// Liveness is the result of a liveness check. Good is the number of good states, and Bad is the number of states from
// which none is reachable. Stuck is a shortest path to such a state.
type Liveness struct {
	Result
	Good, Bad int
	Stuck     []step
}

func (l Liveness) String() string {
	return fmt.Sprintf("%s; %d good states, %d from which none is reachable", l.Result, l.Good, l.Bad)
}

// ExploreLiveness explores a configuration and checks liveness. The result is meaningful only if it is complete.
func ExploreLiveness(cfg Config, goal func(*world, *State) bool) Liveness {
	g := &graph{goal: goal}
	r, x := exploreWith(cfg, g)
	l := Liveness{Result: r}
	if !r.Complete || r.Violation != violNone {
		return l
	}
	for _, ok := range g.good {
		if ok {
			l.Good++
		}
	}
	bad := g.stuck()
	l.Bad = len(bad)
	if len(bad) > 0 {
		l.Stuck = x.trace(bad[0])
	}
	return l
}

// converged reports whether exactly one primary is writable and holds the leader key, no commit is waiting, all other
// members follow it, and no member is frozen.
func converged(w *world, s *State) bool {
	c := w.content(s.store)
	if c.leader.name == 0 {
		return false
	}
	h := int(c.leader.name) - 1
	for i := range w.n {
		m := &s.m[i]
		if i == h {
			if m.server != serverPrimary || m.leaderLease.rev != c.leader.rev ||
				min(m.leaderLease.age, m.leaderLease.promised) >= demoteDue {
				return false
			}
			continue
		}
		if m.writable() || m.frz.recorded != 0 || !s.streams(i) || m.wal.n != s.m[h].wal.n || int(m.recv) != h+1 {
			return false
		}
	}
	for _, k := range s.commits {
		if k.state == commitWaits {
			return false
		}
	}
	if !w.sync() {
		return true
	}
	// Either exactly one set is published and commits wait for it, or no standby is available.
	k, m := &c.sync, &s.m[h]
	return k.leader == c.leader.name &&
		(k.sets == 1 && m.isApplied != 0 && k.set[0].wait == m.now.wait && k.set[0].mask == m.now.mask ||
			k.sets == 0 && m.now.wait == 0)
}
