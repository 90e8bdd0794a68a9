package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Result is the outcome of one run.
type Result struct {
	Seed      uint64
	Config    Config
	Violation *Violation
	Hash      uint64
	Virtual   time.Duration
	Events    uint64
	Recovery  time.Duration // time to converge after all faults were healed
	Trace     []string
	Counts
}

// Counts holds the statistics of one or more runs.
type Counts struct {
	Acked, Lost, Failovers, HandOvers int
	Reverts                           int
	// Rules counts decisions by rule, Faults counts faults by kind, and Interrupted counts, by kind, the jobs during
	// which an agent or its node crashed.
	Rules, Faults, Interrupted map[string]int
	// Waived counts the commits that were acknowledged under an operator's waiver of strict mode.
	Waived int
}

func newCounts() Counts {
	return Counts{Rules: map[string]int{}, Faults: map[string]int{}, Interrupted: map[string]int{}}
}

func (c *Counts) add(o Counts) {
	c.Acked, c.Lost, c.Failovers, c.HandOvers = c.Acked+o.Acked, c.Lost+o.Lost, c.Failovers+o.Failovers,
		c.HandOvers+o.HandOvers
	c.Reverts += o.Reverts
	c.Waived += o.Waived
	for _, m := range [][2]map[string]int{{c.Rules, o.Rules}, {c.Faults, o.Faults}, {c.Interrupted, o.Interrupted}} {
		for what, n := range m[1] {
			m[0][what] += n
		}
	}
}

// bootstrapTimeout limits the initial bootstrap. Each of two members may fail to start five times in a row, and the
// other may detect that almost a minute later. If packet loss prevents a short lease from lasting through a clone, the
// bootstrap must succeed after the network is healed.
const bootstrapTimeout = 10 * time.Minute

// recoveryTimeout returns the time in which a healed cluster must converge. It allows for the remaining lease and the
// waits for it, one backoff after repeated failures, and two rounds of recovery and cloning.
func recoveryTimeout(c Config) time.Duration {
	return 4*c.TTL + 2*time.Minute + 2*c.RecoveryMax + 2*c.CopyTime + c.StartTimeout/10 + 2*c.WalTimeout
}

// Run simulates one seed.
func Run(seed uint64, record bool) Result { return RunConfig(seed, Random(seed), record) }

// RunConfig simulates one seed with the given configuration.
func RunConfig(seed uint64, cfg Config, record bool) Result {
	w := NewWorld(seed, cfg, record)
	defer w.Close()
	made := cfg.Early || w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" })
	if made && w.violation == nil {
		w.faultStep()
		if cfg.Standby && !cfg.Stays {
			w.after(w.between(cfg.FaultTime/4, 2*cfg.FaultTime), w.promoteCluster)
		}
		if cfg.Restores {
			w.operateRestores()
		}
		if cfg.Upgrades {
			w.operateUpgrades()
			w.operateReverts()
		}
		if cfg.Sites {
			w.switchSites()
		}
		w.run(cfg.FaultTime)
	}
	healed := w.now
	if w.violation == nil && (!cfg.Unhealed || !made) {
		w.heal()
		w.checkLiveness(healed)
	}
	return Result{
		Seed: seed, Config: cfg, Violation: w.violation, Hash: w.hash, Virtual: w.now, Events: w.steps,
		Recovery: w.now - healed, Trace: w.trace, Counts: w.Counts,
	}
}

// checkLiveness verifies that a healed cluster converges and remains stable for three seconds.
func (w *World) checkLiveness(healed time.Duration) {
	bound := recoveryTimeout(w.cfg)
	since := w.now
	for w.violation == nil {
		why := w.checks.unconverged()
		if why != "" {
			since = w.now
			w.repeatReturnToOldData()
		}
		switch {
		case why == "" && w.now-since >= 3*time.Second:
			return
		case w.now-healed > bound:
			for _, n := range w.nodes {
				if a := n.agent; a != nil && a.last != nil {
					a.tracef("still decides %s", election.DecideOn(a.last))
				}
			}
			w.fail(Liveness, nil, "%s after all faults were healed: %s", bound.Round(time.Second), why)
			return
		}
		w.run(500 * time.Millisecond)
	}
}

// Report returns the last lines of the trace and the command that replays the run.
func (r Result) Report(lines int) string {
	c, before := r.Config, max(0, len(r.Trace)-lines)
	return fmt.Sprintf("seed %d: %s\n%d members, ttl %s, margin floor + %.2f ttl, drift %d/4096, bug %q\n"+
		"… %d lines before\n%s\nreplay: make sim SEED=%d\n",
		r.Seed, r.Violation, c.Members, c.TTL, c.Extra, c.Drift, c.Bug, before, strings.Join(r.Trace[before:], "\n"),
		r.Seed)
}
