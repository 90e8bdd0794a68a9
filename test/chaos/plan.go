package main

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// step is one entry of the plan: a quiet period, one or two faults, and their duration.
type step struct {
	number int
	gap    time.Duration
	// kinds has one fault, or two that start at different times and end together.
	kinds []kind
	apart time.Duration
	hold  time.Duration
	// command is the fraction of hold after which an operator's request is sent. It is negative if there is none.
	command float64
	// jobs are the operations that run during the faults of a soak test.
	jobs []*job
	// rng is the source of every further choice of this step.
	rng *rand.Rand
}

// plan generates the steps of a run. They depend only on the seed, the kinds and ttl, not on the results of earlier
// steps.
type plan struct {
	seed  uint64
	ttl   time.Duration
	kinds []kind
}

const (
	twoAtOnce    = 0.25 // fraction of steps with two faults
	withCommand  = 0.2  // fraction of steps with an operator's request during the fault
	longestApart = 1500 * time.Millisecond
)

func (p plan) step(number int) step {
	rng := rand.New(rand.NewPCG(p.seed, uint64(number)))
	st := step{number: number, command: -1, rng: rng}
	st.gap = between(rng, 500*time.Millisecond, 3*time.Second)
	st.kinds = []kind{pick(rng, p.kinds)}
	second, two := pick(rng, p.kinds), rng.Float64() < twoAtOnce
	if two && !st.kinds[0].alone && !second.alone && second.name != st.kinds[0].name {
		st.kinds = append(st.kinds, second)
	}
	st.apart = between(rng, 0, longestApart)
	st.hold = p.hold(rng)
	moment, commanded := rng.Float64(), rng.Float64() < withCommand
	if commanded && !st.kinds[0].alone {
		st.command = moment
	}
	return st
}

// hold picks the duration of a fault: shorter than any deadline, about ttl, or much longer.
func (p plan) hold(rng *rand.Rand) time.Duration {
	class, length := rng.IntN(3), rng.Float64()
	from, to := [...]float64{0.04, 0.7, 1.5}[class], [...]float64{0.5, 1.5, 3}[class]
	return time.Duration((from + (to-from)*length) * float64(p.ttl))
}

// soakStep is like step, for the shipped timeouts and layout. Most faults are sized by pgha.failover_timeout (3 s, and
// up to 12 s after repeated failovers), because a run would have few rounds if all were sized by the lease.
func (p plan) soakStep(number int) step {
	st := p.step(number)
	switch st.rng.IntN(5) {
	case 0:
		st.hold = between(st.rng, 200*time.Millisecond, toleratedSilence)
	case 1: // from the demotion of an isolated primary until after the end of its lease
		st.hold = between(st.rng, p.ttl*3/4, p.ttl*5/4)
	default:
		st.hold = between(st.rng, toleratedSilence, 14*time.Second)
	}
	// A fault of etcd begins first and ends last, because it needs all of etcd's hosts at both times.
	last := st.kinds[len(st.kinds)-1]
	if slices.ContainsFunc(storeKinds(), func(k kind) bool { return k.name == last.name }) {
		slices.Reverse(st.kinds)
	}
	return st
}

// pick draws a kind by weight.
func pick(rng *rand.Rand, kinds []kind) kind {
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	n := rng.IntN(total)
	for _, k := range kinds {
		if n -= k.weight; n < 0 {
			return k
		}
	}
	return kinds[len(kinds)-1]
}

func between(rng *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rng.Int64N(int64(to-from)))
}

// name returns the joined names of the step's faults.
func (st step) name() string {
	var all []string
	for _, k := range st.kinds {
		all = append(all, k.name)
	}
	return strings.Join(all, " + ")
}
