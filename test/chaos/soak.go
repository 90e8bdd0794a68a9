package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/pgha/pgha/test/cluster"
)

// A soak test consists of rounds. Each starts one or two operations, injects the faults of one step while they run, and
// waits until the cluster is whole. An operation that failed is then repeated without a fault, and must succeed.

// soak holds the state and the results that a soak test adds to a run.
type soak struct {
	Operations map[string]*tally  `json:"operations"`
	Resources  map[string]*series `json:"resources"`
	// Checked lists the final checks that passed.
	Checked    []string `json:"checked"`
	Violations []string `json:"violations"`
	// FenceRestarts counts the restarts by restoreNetworkFence.
	FenceRestarts int `json:"restarts_for_network_fence"`
	// DumpsLoaded counts the dumps that were loaded into a new server, and had the right contents.
	DumpsLoaded int `json:"dumps_loaded"`
	// SlotsCreated and SlotsLost count logical slots, and RowsConsumed the acknowledged rows that their consumers received.
	SlotsCreated int `json:"slots_created"`
	SlotsLost    int `json:"slots_lost"`
	RowsConsumed int `json:"rows_consumed"`
	// CanceledCommits counts the commits that succeeded despite a cancel request.
	CanceledCommits int `json:"canceled_commits"`

	repository string
	firstMajor int
	// primaryDSN finds the primary on any host, including the spare one.
	primaryDSN string
	// programs holds the installations of PostgreSQL, and outdatedServers the PIDs of the postmasters that ran when they
	// were updated.
	programs        []*cluster.Programs
	outdatedServers []int
	// consumer is nil while there is no logical slot.
	consumer *consumer
	// droppedSlot names a slot that was dropped after the end of the last step.
	droppedSlot string
	// deck holds the operations that are still to be drawn before any is repeated.
	deck []operation
	// reported holds the codes of lasting problems that are already violations, so that later rounds do not wait for them.
	reported []string
	// keptServers holds the PIDs of the postmasters that ran when their member's programs were replaced.
	keptServers []int
	// verificationFailed is set from a failed verification until its repetition.
	verificationFailed bool
}

// Points in a run, as fractions of its length.
const (
	baselineUntil = 0.33
	upgradeAt     = 0.4
	// After keepAgentsAt no agent is ended, because a restart would hide a leak.
	keepAgentsAt = 0.7
)

// endsAgents matches the names of the faults and operations that end an agent or a pooler.
const endsAgents = "kill agent,kill fencers,kill node,upgrade agent,stop node,then kill,pause,lost,member," +
	"agent upgrade,power cut,kill pooler,WAL"

// violation records a failed check. The run continues.
func (s *runner) violation(ctx context.Context, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	s.soak.Violations = append(s.soak.Violations, firstLine(text))
	s.finding(ctx, text)
}

// selected reports whether the run includes an operation.
func (s *runner) selected(name string) bool {
	return slices.ContainsFunc(s.o.operations, func(op operation) bool { return op.name == name })
}

// happened reports whether a fault has been injected whose name contains one of the comma-separated words.
func (s *runner) happened(words string) bool {
	return slices.ContainsFunc(s.records, func(r record) bool { return named(strings.Join(r.Kinds, " + "), words) })
}

// maxMisses is how often a required fault may have no effect before the run gives up on it.
const maxMisses = 5

// pendingKinds returns the required faults that have not happened, and were skipped fewer than limit times.
func pendingKinds(kinds []kind, records []record, limit int) []kind {
	return slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool {
		misses := 0
		for _, r := range records {
			if slices.Contains(r.Kinds, k.name) {
				return true
			}
			if slices.Contains(r.Skipped, k.name) {
				misses++
			}
		}
		return !k.required || misses >= limit
	})
}

// requiredRound injects one of the given faults, during an operation that stops no server if there is one.
func (s *runner) requiredRound(ctx context.Context, rng *rand.Rand, kinds []kind) error {
	quiet := slices.DeleteFunc(slices.Clone(s.o.operations), func(op operation) bool {
		return op.disturbs || op.name == repositoryOutage // its new segments would make damage to the WAL harmless
	})
	if len(quiet) == 0 {
		return s.round(ctx, kinds)
	}
	return s.round(ctx, kinds, s.newJob(quiet[rng.IntN(len(quiet))], rng))
}

// runSoak runs rounds until the time is over, every operation has been tried, and every required fault has happened.
func (s *runner) runSoak(ctx context.Context) error {
	rng, began := rand.New(rand.NewPCG(s.o.seed, 0)), cluster.Mono()
	untried := func(op operation) bool { return s.soak.Operations[op.name] == nil }
	for turn := 0; ; turn++ {
		progress := float64(cluster.Mono()-began) / float64(s.o.length)
		if s.outdated() == nil { // an old agent may lack the module that protects canceled commits
			if err := s.startCanceling(ctx, ""); err != nil {
				return err
			}
		}
		// The required faults take every second turn, so that they are usually over before keepAgentsAt.
		pending := pendingKinds(s.o.kinds, s.records, maxMisses)
		if len(pending) > 0 && s.outdated() == nil && (turn%2 == 1 || progress > keepAgentsAt) {
			if err := s.requiredRound(ctx, rng, pending); err != nil {
				return err
			}
			continue
		}
		if progress >= 1 && len(pending) == 0 && !slices.ContainsFunc(s.o.operations, untried) {
			for _, k := range pendingKinds(s.o.kinds, s.records, math.MaxInt) {
				s.violation(ctx, "the fault %q never happened", k.name)
			}
			return s.checkGrowth(ctx)
		}
		op := s.nextOperation(rng, progress)
		jobs := []*job{s.newJob(op, rng)}
		if other := s.o.operations[rng.IntN(len(s.o.operations))]; !other.disturbs && other.name != op.name && s.outdated() == nil {
			jobs = append(jobs, s.newJob(other, rng))
		}
		kinds := slices.DeleteFunc(slices.Clone(s.o.kinds), func(k kind) bool {
			return k.needsAll && op.disturbs || progress > keepAgentsAt && named(k.name, endsAgents)
		})
		if err := s.round(ctx, kinds, jobs...); err != nil {
			return err
		}
		if s.outdated() == nil {
			s.measure(ctx, progress < baselineUntil)
		}
	}
}

// outdated returns a member that still has the agent of -old-bin, or nil.
func (s *runner) outdated() *cluster.Member {
	for _, m := range s.c.Members {
		if m.Source() == s.o.oldAgent {
			return m
		}
	}
	return nil
}

func (s *runner) nextOperation(rng *rand.Rand, progress float64) operation {
	k := s.soak
	due := func(name string) bool { return k.Operations[name] == nil && s.selected(name) }
	switch {
	case s.outdated() != nil:
		return operationNamed(agentUpgrade)
	case len(s.c.Spares) == 0:
		return operationNamed(memberRemoval)
	case k.consumer == nil && s.selected(slotCreation):
		return operationNamed(slotCreation)
	case progress >= upgradeAt && due(majorUpgrade):
		return operationNamed(majorUpgrade)
	}
	for range 2 * len(s.o.operations) {
		if len(k.deck) == 0 {
			k.deck = slices.Clone(s.o.operations)
			rng.Shuffle(len(k.deck), func(i, j int) { k.deck[i], k.deck[j] = k.deck[j], k.deck[i] })
		}
		op := k.deck[0]
		k.deck = k.deck[1:]
		switch {
		case op.name == memberRemoval && due(op.name):
			return operationNamed(memberAddition)
		case op.name == majorUpgrade, op.name == memberRemoval:
		case progress <= keepAgentsAt || !named(op.name, endsAgents) || due(op.name):
			return op
		}
	}
	return operationNamed(settingChange) // -operations has left nothing else
}

// round runs jobs during one step with faults of the given kinds, and repeats those that fail.
func (s *runner) round(ctx context.Context, kinds []kind, jobs ...*job) error {
	st := step{number: len(s.records) + 1, command: -1}
	if len(kinds) > 0 {
		st = plan{seed: s.o.seed, ttl: s.o.ttl, kinds: kinds}.soakStep(st.number)
	} else {
		s.awaitAbandonedTransactions(ctx)
	}
	st.jobs = jobs
	if err := s.step(ctx, st); err != nil {
		return err
	}
	if err := s.restoreNetworkFence(ctx, st); err != nil {
		return err
	}
	for _, j := range jobs {
		if j.name == "verification" {
			s.soak.verificationFailed = j.err != nil
		}
	}
	if err := s.dropReturnedSlot(ctx, st); err != nil {
		return err
	}
	if err := s.checkConsumer(ctx, st); err != nil {
		return err
	}
	s.replaceDamagedBackup(ctx, st)
	s.awaitWhole(ctx)
	for _, j := range jobs {
		var err error
		switch {
		case j.err == nil:
			s.checkEffect(ctx, j)
		case len(kinds) == 0 && !j.preempted():
			s.violation(ctx, "%s failed without a fault: %v", j.name, j.err)
		case j.attempts <= j.retriesWithFaults:
			err = s.round(ctx, kinds, j)
		default:
			err = s.round(ctx, nil, j)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (k *soak) print(w io.Writer) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "operation\tcount\tduring a fault\tsucceeded\tclear failure\thost lost\tunclear")
	row := func(name string, n tally) {
		fmt.Fprintf(t, "%s\t%d\t%d\t%d\t%d\t%d\t%d\n",
			name, n.Succeeded+n.Failed+n.HostLost+n.Unclear, n.DuringFault, n.Succeeded, n.Failed, n.HostLost, n.Unclear)
	}
	var all tally
	for _, name := range slices.Sorted(maps.Keys(k.Operations)) {
		n := k.Operations[name]
		row(name, *n)
		all.DuringFault += n.DuringFault
		all.Succeeded += n.Succeeded
		all.Failed += n.Failed
		all.HostLost += n.HostLost
		all.Unclear += n.Unclear
	}
	row("all", all)
	fmt.Fprintln(t, "\nresource\tbaseline\tpeak\tend\tlimit")
	for _, name := range slices.Sorted(maps.Keys(k.Resources)) {
		r := k.Resources[name]
		fmt.Fprintf(t, "%s\t%d\t%d\t%d\t%d\n", name, r.Baseline, slices.Max(r.Samples), r.last(), r.Limit)
	}
	_ = t.Flush() // a write error on standard output cannot be reported
	fmt.Fprintln(w)
	fmt.Fprintf(w, "%-34s %d\n", "agent restarts for network fence", k.FenceRestarts)
	fmt.Fprintf(w, "%-34s %d\n", "dumps loaded and checked", k.DumpsLoaded)
	fmt.Fprintf(w, "%-34s %d, %d\n", "logical slots created, lost", k.SlotsCreated, k.SlotsLost)
	fmt.Fprintf(w, "%-34s %d\n", "rows checked at their consumers", k.RowsConsumed)
	fmt.Fprintf(w, "%-34s %d\n", "commits despite a cancel request", k.CanceledCommits)
	for _, check := range k.Checked {
		fmt.Fprintf(w, "%-34s passed\n", check)
	}
}
