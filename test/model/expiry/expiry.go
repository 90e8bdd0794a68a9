// Package expiry is an explicit-state model of lease expiry on the document store (docs/development/proofs.md).
//
// Package model assumes a store that is linearizable and never ends a lease earlier than the TTL after the request that
// last renewed it. This model checks that the document store provides exactly that. It has one holder, one observer and
// the store, and explores every interleaving of their requests, responses, timeouts and faults in discrete time. One
// observer suffices, because observers affect each other only by ending the lease. Clock drift is left to the safety
// margin, as in package model. The simulator runs the production code of the same protocol.
package expiry

import (
	"fmt"
	"slices"
)

// Bug is a seeded defect. There is one for each hazard.
type Bug string

// The seeded bugs.
const (
	NoBug             Bug = ""
	ForeignTimestamp  Bug = "the observer believes the holder's timestamp"
	OutageIsSilence   Bug = "an outage counts as silence"
	ConflictIsDefeat  Bug = "a conflict with the holder's own write means that the lease is lost"
	CachedRead        Bug = "a cached read proves ownership"
	BlindRetry        Bug = "the library repeats a write with the current version"
	IgnoreIdentity    Bug = "a write does not compare the UID"
	TrustWebhook      Bug = "the response is not compared with the request"
	NoGrace           Bug = "the observer does not allow for a lost renewal"
	TrustLateRenewal  Bug = "the holder relies on a single late renewal"
	CountFromResponse Bug = "the holder counts from the response"
)

// The invariants.
const (
	EarlyExpiry   = "the lease was ended while its holder could write"
	FalseRenewal  = "a renewal succeeded after the lease had ended"
	AfterOutage   = "the lease was ended without the holder having had time to renew it"
	FalseDefeat   = "the holder gave up a lease that exists"
	Resurrection  = "a write from before the deletion changed the new object"
	ttl           = 3 // ticks
	grace         = 1 // ticks that the observer adds, in case the store has lost a renewal
	maxRenewals   = 3
	maxFaults     = 2
	foreignOffset = 1 // ticks by which the holder's wall clock is behind
)

// object is the stored object. The lease exists only in the first object, whose uid is zero.
type object struct {
	uid, version, renewals int8
	ended                  bool
	rolledBack             bool // a renewal was stored after the loss of one; the real document lists its writers
}

type phase int8

const (
	idle     phase = iota
	sent           // the request is on its way
	accepted       // the response, one of the following, is on its way
	conflict
)

// write is a conditional write and its response.
type write struct {
	phase    phase
	from, to object
	age      int8
	late     bool // more than grace ticks after the last renewal that succeeded
}

type state struct {
	store     object
	down      bool
	available int8 // ticks without an outage since the last renewal was stored, up to ttl
	faults    int8
	lost      bool   // the store has lost a renewal, which it does at most once
	before    object // the store before its last write, if that was a renewal
	losable   bool

	known    object // the holder's last read or write
	left     int8   // ticks for which the holder may write
	renewed  int8   // ticks since it sent the last renewal that succeeded, up to grace+1
	renewal  write
	delayed  write // a renewal that timed out and may still arrive
	defeated bool

	seen   object // the observer's last read
	silent int8
	polled bool // a read has succeeded in this tick
	expiry write
}

// Result is the outcome of an exploration.
type Result struct {
	States int
	// Ended is the number of states in which the lease has been ended.
	Ended int
	// Violation is the violated invariant, or "". Trace lists the steps that lead to it.
	Violation string
	Trace     []string
}

type step struct {
	name      string
	next      state
	violation string
}

// Explore visits all reachable states, breadth first, until it finds a violation.
func Explore(bug Bug) Result {
	type origin struct {
		from state
		step string
	}
	first := state{left: ttl}
	origins, result := map[state]origin{first: {}}, Result{}
	for queue := []state{first}; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if result.States++; s.store.ended {
			result.Ended++
		}
		e := expansion{bug: bug, from: s}
		e.environment()
		e.holder()
		e.observer()
		for _, st := range e.steps {
			if st.violation != "" {
				result.Violation, result.Trace = st.violation, []string{st.name}
				for ; s != first; s = origins[s].from {
					result.Trace = append(result.Trace, origins[s].step)
				}
				slices.Reverse(result.Trace)
				return result
			}
			if _, visited := origins[st.next]; !visited {
				origins[st.next] = origin{s, st.name}
				queue = append(queue, st.next)
			}
		}
	}
	return result
}

type expansion struct {
	bug   Bug
	from  state
	steps []step
}

// do adds a step if it is enabled. change returns the violated invariant, or "".
func (e *expansion) do(enabled bool, name string, change func(s *state) string) {
	if enabled {
		next := e.from
		violation := change(&next)
		e.steps = append(e.steps, step{name, next, violation})
	}
}

// fault is like do for a step that uses up one of the allowed faults.
func (e *expansion) fault(enabled bool, name string, change func(s *state) string) {
	e.do(enabled && e.from.faults < maxFaults, name, func(s *state) string {
		s.faults++
		return change(s)
	})
}

func (e *expansion) environment() {
	from := e.from
	e.do(true, "time passes", func(s *state) string {
		s.left, s.renewed = max(s.left-1, 0), min(s.renewed+1, grace+1)
		if s.renewal.phase != idle {
			s.renewal.age = min(s.renewal.age+1, ttl)
		}
		if !s.down {
			s.available = min(s.available+1, ttl)
		}
		if s.polled || e.bug == OutageIsSilence {
			s.silent = min(s.silent+1, ttl+grace)
		} else {
			s.silent = 0 // the read failed or was late
		}
		s.polled = false
		return ""
	})
	e.fault(!from.down, "the store goes down", func(s *state) string { s.down, s.polled = true, false; return "" })
	e.do(from.down, "the store returns", func(s *state) string { s.down = false; return "" })
	e.fault(from.losable && !from.lost && from.store.uid == 0, "the store loses the last renewal", func(s *state) string {
		s.before.version = s.store.version + 1
		s.store, s.before, s.losable, s.lost = s.before, object{}, false, true
		s.available = ttl // the holder has had its chance
		return ""
	})
	e.fault(from.store.uid == 0, "the object is deleted and created again", func(s *state) string {
		s.store = object{uid: 1}
		return ""
	})
}

// execute applies a write, and reports whether its condition held.
func (e *expansion) execute(s *state, w write) (done bool, violation string) {
	switch {
	case w.from.uid != s.store.uid && e.bug != IgnoreIdentity, w.from.version != s.store.version && e.bug != BlindRetry:
		return false, ""
	case w.from.uid != s.store.uid:
		return true, Resurrection
	case w.to.ended && s.left > 0:
		return true, EarlyExpiry
	case w.to.ended && s.available < ttl:
		return true, AfterOutage
	case !w.to.ended && s.store.ended:
		return true, FalseRenewal
	}
	w.to.version, w.to.rolledBack = s.store.version+1, s.lost && !w.to.ended
	if s.before, s.losable = s.store, !w.to.ended && !s.lost; !s.losable {
		s.before = object{}
	}
	if s.store = w.to; !w.to.ended {
		s.available = 0
	}
	return true, ""
}

func (e *expansion) holder() {
	from := e.from
	r := from.renewal
	active := r.phase == idle && !from.defeated
	e.do(active && from.known.renewals < maxRenewals, "the holder sends a renewal", func(s *state) string {
		to := s.known
		to.version, to.renewals = to.version+1, to.renewals+1
		s.renewal = write{phase: sent, from: s.known, to: to, late: s.renewed > grace}
		return ""
	})
	e.do(active && e.bug == CachedRead, "the holder finds its lease in the cache", func(s *state) string {
		if s.left = ttl; s.store.ended {
			return FalseRenewal
		}
		return ""
	})
	e.holderRequest()
	e.do(r.phase == accepted, "the holder receives the response", func(s *state) string {
		if s.renewal = (write{}); r.to.renewals == r.from.renewals && e.bug != TrustWebhook {
			return "" // the response differs from the request
		}
		return e.extend(s, r)
	})
	e.do(r.phase == conflict && !from.down, "the holder reads after a conflict", func(s *state) string {
		s.renewal, s.known = write{}, s.store
		alive := s.store.uid == 0 && !s.store.ended
		if s.defeated = !alive || e.bug == ConflictIsDefeat; s.defeated {
			s.left = 0
		}
		if s.defeated && alive {
			return FalseDefeat
		}
		return ""
	})
	e.fault(r.phase != idle, "the renewal times out", func(s *state) string {
		if s.renewal = (write{}); r.phase == sent {
			s.delayed = write{phase: sent, from: r.from, to: r.to}
		}
		return ""
	})
}

// holderRequest adds the steps in which the store receives a renewal.
func (e *expansion) holderRequest() {
	from := e.from
	r, arrives := from.renewal, from.renewal.phase == sent && !from.down
	e.do(arrives, "the store receives the renewal", func(s *state) string {
		done, violation := e.execute(s, r)
		if s.renewal.phase = conflict; done {
			s.renewal.phase = accepted
		}
		return violation
	})
	e.fault(arrives && r.from == from.store, "a webhook reverts the renewal", func(s *state) string {
		s.store.version++
		s.renewal.phase, s.renewal.to = accepted, s.store
		return ""
	})
	e.do(from.delayed.phase == sent && !from.down, "the store receives a delayed renewal", func(s *state) string {
		s.delayed = write{}
		_, violation := e.execute(s, from.delayed)
		return violation
	})
}

func (e *expansion) extend(s *state, r write) string {
	if e.bug == CountFromResponse {
		r.age = 0
	}
	if s.known, s.renewed = r.to, min(r.age, grace+1); r.late && e.bug != TrustLateRenewal {
		return "" // only the next renewal counts
	}
	if s.left = max(s.left, ttl-r.age); s.left > 0 && s.store.ended {
		return EarlyExpiry
	}
	return ""
}

func (e *expansion) observer() {
	from := e.from
	e.do(!from.down, "the observer reads", func(s *state) string {
		if s.seen.uid != s.store.uid || s.seen.renewals != s.store.renewals || s.seen.rolledBack != s.store.rolledBack {
			if s.silent = 0; e.bug == ForeignTimestamp {
				s.silent = foreignOffset
			}
		}
		s.seen, s.polled = s.store, true
		return ""
	})
	wait := int8(ttl + grace)
	if e.bug == NoGrace {
		wait = ttl
	}
	due := from.silent >= wait && from.polled && from.seen.uid == 0 && !from.seen.ended
	e.do(due && from.expiry.phase == idle, fmt.Sprintf("the observer sends the expiry after %d ticks", wait), func(s *state) string {
		to := s.seen
		to.ended = true
		s.expiry = write{phase: sent, from: s.seen, to: to}
		return ""
	})
	e.do(from.expiry.phase == sent && !from.down, "the store receives the expiry", func(s *state) string {
		s.expiry = write{}
		_, violation := e.execute(s, from.expiry)
		return violation
	})
}
