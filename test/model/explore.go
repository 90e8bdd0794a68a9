package model

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/election"
)

// Result is the outcome of an exploration.
type Result struct {
	Config      Config
	States      int
	Transitions int
	Depth       int
	// Complete is set if every state within the bounds was visited.
	Complete bool
	Decides  int
	Plans    int
	Contents int
	Rules    int
	// Truncated counts, by kind, the transitions that the model's size limits omitted.
	Truncated map[string]int
	// Violation is the violation that was found, or violNone. Trace is a shortest path to it.
	Violation violation
	Trace     []step
	world     *world
}

// explorer performs a breadth-first search, so the first violation that it finds has a shortest trace.
type explorer struct {
	w     *world
	seen  visited
	edges *graph
	at    State // the state being expanded; vec is its packed form
	vec   vector
}

// Explore searches a configuration breadth first until it has visited all states, finds a violation, or reaches the
// state limit.
func Explore(cfg Config) Result {
	r, _ := exploreWith(cfg, nil)
	return r
}

func exploreWith(cfg Config, g *graph) (Result, *explorer) {
	w := newWorld(cfg)
	x := &explorer{w: w, seen: newVisited(), edges: g}
	r := Result{Config: cfg, Truncated: w.truncated, world: w}
	first := w.first()
	w.tidy(&first)
	w.reduce(&first)
	x.seen.add(x.seen.pack(&first, nil, nil), 0, step{})
	r.Violation = w.check(&first)
	for from := 0; r.Violation == violNone; {
		end := x.seen.n
		for id := from; id < end && r.Violation == violNone && !x.full(); id++ {
			x.expand(uint32(id), &r)
		}
		if r.Violation != violNone || x.full() {
			break
		}
		if x.seen.n == end {
			r.Complete = true
			break
		}
		from = end
		r.Depth++
	}
	r.States, r.Decides, r.Plans, r.Contents, r.Rules = x.seen.n, w.decides, len(w.plans), len(w.contents)-1, len(w.rules)
	return r, x
}

// full reports whether the state limit is reached.
func (x *explorer) full() bool { return x.w.cfg.MaxStates > 0 && x.seen.n >= x.w.cfg.MaxStates }

func (x *explorer) expand(id uint32, r *Result) {
	x.vec = x.seen.at(id).vec
	x.seen.unpack(&x.vec, &x.at)
	x.edges.visit(id, &x.at, x.w)
	x.w.successors(&x.at, func(t step, s *State) {
		if r.Violation != violNone {
			return
		}
		r.Transitions++
		to, isNew := x.seen.add(x.seen.pack(s, &x.at, &x.vec), id, t)
		x.edges.add(id, to, t)
		if !isNew {
			return
		}
		if v := x.w.check(s); v != violNone {
			r.Violation, r.Trace = v, x.trace(to)
			r.Depth = len(r.Trace)
		}
	})
}

// trace returns the path from the initial state.
func (x *explorer) trace(id uint32) []step {
	var steps []step
	for id != 0 {
		e := x.seen.at(id)
		steps = append(steps, unpack(e.via))
		id = e.parent
	}
	slices.Reverse(steps)
	return steps
}

// String returns a one-line summary.
func (r Result) String() string {
	end := "exhausted"
	switch {
	case r.Violation != violNone:
		end = "VIOLATION"
	case !r.Complete:
		end = "stopped at the state limit"
	}
	line := fmt.Sprintf("%s: %d states, %d transitions, depth %d, %s; %d distinct decisions, %d store contents, %d rules",
		r.Config.Name, r.States, r.Transitions, r.Depth, end, r.Decides, r.Contents, r.Rules)
	if len(r.Truncated) > 0 {
		var cut []string
		for kind, n := range r.Truncated {
			cut = append(cut, fmt.Sprintf("%s %d", kind, n))
		}
		slices.Sort(cut)
		line += "; truncated: " + strings.Join(cut, ", ")
	}
	return line
}

// Row formats the result as a row of a Markdown table.
func (r Result) Row() string {
	end := "yes"
	if !r.Complete {
		end = "no"
	}
	var cut []string
	for kind, n := range r.Truncated {
		cut = append(cut, fmt.Sprintf("%s %d", kind, n))
	}
	slices.Sort(cut)
	return fmt.Sprintf("| %s | %d | %d | %s | %s |", r.Config.Name, r.States, r.Depth, end, strings.Join(cut, ", "))
}

// Key describes a configuration: the number of members, the standbys that commits wait for, the enabled features, and
// the maximum number of each event.
func (c Config) Key() string {
	mode := "async"
	switch c.Mode {
	case election.SyncQuorum:
		mode = fmt.Sprintf("any %d", c.Nodes)
	case election.SyncOn:
		mode = fmt.Sprintf("%d chosen", c.Nodes)
	case election.SyncOff:
	}
	var extra strings.Builder
	for _, x := range []struct {
		on   bool
		name string
	}{
		{c.Clock, "time"},
		{c.Split, "late responses"},
		{c.Failsafe, "failsafe"},
		{c.ClockStops, "clocks stop"},
		{c.Strict, "strict"},
		{c.Prompt, "prompt watches"},
		{c.NoRenew, "no renewals"},
		{c.Tail, "rejoining"},
		{c.NoRestart, "no restart after a crash"},
		{c.OldCopies, "old data directories"},
		{c.Dead != 0, "dead agents"},
		{c.OldRace, "stale acquisition"},
		{c.Caused, "fault budget"},
		{c.Stabilize, "until stable"},
	} {
		if x.on {
			extra.WriteString(", " + x.name)
		}
	}
	return fmt.Sprintf("%d, %s%s; %s", c.Members, mode, extra.String(), c.Bounds())
}

// Bounds lists the maximum number of events of each kind.
func (c Config) Bounds() string {
	var parts, kinds []string
	all := true
	for b := range numBudgets {
		n := c.Left[b]
		switch {
		case c.Left[budFaults] > 0 && b.fault():
			if n > 0 {
				kinds = append(kinds, b.String())
			}
			all = all && n > 0
		case n > 0:
			parts = append(parts, fmt.Sprintf("%d %s", n, b))
		}
	}
	out := strings.Join(parts, ", ")
	if len(kinds) > 0 && !all {
		out += " (" + strings.Join(kinds, ", ") + ")"
	}
	return out
}
