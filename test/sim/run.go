package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Result is what came of one run.
type Result struct {
	Seed      uint64
	Config    Config
	Violation *Violation
	Hash      uint64
	Virtual   time.Duration
	Events    uint64
	Recovery  time.Duration // how long the cluster needed after everything was healed
	Story     []string
	Counts
}

// Counts are what one run came to, or many.
type Counts struct {
	Acked, Lost, Failovers, HandOvers int
	// Rules are how often each decided, Faults those of each kind, Struck the jobs of each kind in whose midst an agent or its machine died.
	Rules, Faults, Struck map[string]int
}

func newCounts() Counts {
	return Counts{Rules: map[string]int{}, Faults: map[string]int{}, Struck: map[string]int{}}
}

func (c *Counts) add(o Counts) {
	c.Acked, c.Lost, c.Failovers, c.HandOvers = c.Acked+o.Acked, c.Lost+o.Lost, c.Failovers+o.Failovers, c.HandOvers+o.HandOvers
	for _, m := range [][2]map[string]int{{c.Rules, o.Rules}, {c.Faults, o.Faults}, {c.Struck, o.Struck}} {
		for what, n := range m[1] {
			m[0][what] += n
		}
	}
}

// bootPatience is how long a cluster may take to be made: each of two members may fail to start five times in a row, and the
// other one hear of that most of a minute later. Where a network loses so much that a short lease never lasts for a whole copy,
// the cluster must be made when the network is healed.
const bootPatience = 10 * time.Minute

// patience is how long a healed cluster may take until it is as it should be: what is left of a lease and the waits for it, one pause
// after repeated failures, and two rounds of recovery and copying.
func patience(c Config) time.Duration {
	return 4*c.TTL + 2*time.Minute + 2*c.RecoveryMax + 2*c.CopyTime + c.StartTimeout/10 + 2*c.WalTimeout
}

// Run lives through one seed.
func Run(seed uint64, record bool) Result { return RunConfig(seed, Random(seed), record) }

// RunConfig lives through one seed in a given configuration.
func RunConfig(seed uint64, cfg Config, record bool) Result {
	w := NewWorld(seed, cfg, record)
	defer w.Close()
	made := cfg.Early || w.runUntil(bootPatience, func() bool { return w.checks.lively() == "" })
	if made && w.violation == nil {
		w.faultStep()
		if cfg.Standby && !cfg.Stays {
			w.after(w.between(cfg.FaultTime/4, 2*cfg.FaultTime), w.promoteCluster)
		}
		if cfg.Sites {
			w.switchSites()
		}
		w.run(cfg.FaultTime)
	}
	healed := w.now
	if w.violation == nil && (!cfg.Unhealed || !made) {
		w.heal()
		w.liveliness(healed)
	}
	return Result{
		Seed: seed, Config: cfg, Violation: w.violation, Hash: w.hash, Virtual: w.now, Events: w.steps,
		Recovery: w.now - healed, Story: w.story, Counts: w.Counts,
	}
}

// liveliness demands that a healed cluster becomes whole, and stays so for a while.
func (w *World) liveliness(healed time.Duration) {
	bound := patience(w.cfg)
	since := w.now
	for w.violation == nil {
		why := w.checks.lively()
		if why != "" {
			since = w.now
		}
		switch {
		case why == "" && w.now-since >= 3*time.Second:
			return
		case w.now-healed > bound:
			for _, n := range w.nodes {
				if a := n.agent; a != nil && a.last != nil {
					a.tell("still decides %s", election.DecideOn(a.last))
				}
			}
			w.fail(Lively, nil, "%s after everything was healed: %s", bound.Round(time.Second), why)
			return
		}
		w.run(500 * time.Millisecond)
	}
}

// Tell gives the end of the story of a run, and how to see it again.
func (r Result) Tell(lines int) string {
	c, before := r.Config, max(0, len(r.Story)-lines)
	return fmt.Sprintf("seed %d: %s\n%d members, ttl %s, margin floor + %.2f ttl, drift %d/4096, bug %q\n… %d lines before\n%s\nreplay: make sim SEED=%d\n",
		r.Seed, r.Violation, c.Members, c.TTL, c.Extra, c.Drift, c.Bug, before, strings.Join(r.Story[before:], "\n"), r.Seed)
}
