package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// The limits that docs/concepts/timing.md promises with the default settings.
const (
	toleratedSilence = 2 * time.Second
	toleratedOutage  = 15 * time.Second
)

// shippedConfig returns the settings of a cluster from "pgha-agent init". The seed selects the replication mode.
func shippedConfig(seed uint64) Config {
	d, cfg := config.DefaultDynamic(), FaultFree(3)
	cfg.TTL, cfg.LoopWait = d.TTL, d.LoopWait
	cfg.Failsafe, cfg.Refusals = true, true
	cfg.ClosedPorts = true
	cfg.Drift = 20
	modes := []election.SyncMode{election.SyncQuorum, election.SyncQuorum, election.SyncOn, election.SyncOff}
	cfg.Sync = election.SyncPolicy{Mode: modes[seed%4], Nodes: 1, FailoverTimeout: d.FailoverTimeout, Strict: true}
	return cfg
}

// silence drops the packets of a host for d, and may pause it too.
func (w *World) silence(n *node, d time.Duration) {
	w.note(n.index, "is silent for %s", d)
	if w.chance(0.5) {
		w.after(d, n.freeze())
	}
	for other := range w.store.index() + 1 {
		if other != n.index {
			w.after(d, w.net.severBoth(n.index, other))
		}
	}
}

// disturb injects one disturbance within the limits, and runs until it has ended. Half of them have the full length.
func (w *World) disturb(primary *node) {
	length := func(limit time.Duration) time.Duration { return min(limit, w.between(0, 2*limit)) }
	if w.chance(0.5) {
		for range 1 + w.rng.IntN(4) {
			d := length(toleratedSilence)
			w.silence(pick(w.engine, primary, w.victim()), d)
			w.run(d + w.between(500*time.Millisecond, 3*time.Second))
		}
		return
	}
	// No member can take over. The hosts do not return at the same instant, and the store may be back before them.
	d := length(toleratedOutage)
	for _, n := range w.nodes {
		w.silence(n, max(0, d-w.between(0, time.Second)))
	}
	if w.chance(0.5) { // the store runs on the same hosts
		w.store.stop()
		w.after(d+w.between(0, time.Second), w.store.recover)
	}
	w.run(d)
}

// firstHarm disturbs a cluster repeatedly. It describes the first change of the primary or of its voters, or returns "".
func firstHarm(t *testing.T, seed uint64, cfg Config) string {
	t.Helper()
	w := NewWorld(seed, cfg, true)
	defer w.Close()
	if !w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" }) {
		t.Fatal("not converged: " + w.checks.unconverged())
	}
	primary := w.node(w.checks.holder)
	if w.chance(0.3) { // failsafe mode cannot help
		w.nodes[(primary.index+1)%len(w.nodes)].powerOff()
	}
	w.run(2 * cfg.TTL)
	state := func() string {
		c := w.store.decoded()
		return fmt.Sprintf("epoch %d, sync key at %d, server started at %s, passes /primary: %t",
			c.LeaderEpoch.Epoch, c.Sync.ModRevision, primary.pg.since, w.checks.healthy(primary))
	}
	before := state()
	for range 8 {
		w.disturb(primary)
		w.run(w.between(8*time.Second, 12*time.Second))
		if after := state(); after != before || w.violation != nil {
			return fmt.Sprintf("before: %s\nafter:  %s\nviolation: %v\n%s", before, after, w.violation,
				lastLines(w.trace, 60))
		}
	}
	return ""
}

// A disturbance within the limits neither replaces nor restarts the primary, and removes no voter.
func TestDisturbances_KeepPrimary(t *testing.T) {
	t.Parallel()
	for seed := range uint64(60) {
		if harm := firstHarm(t, seed, shippedConfig(seed)); harm != "" {
			t.Fatalf("seed %d:\n%s", seed, harm)
		}
	}
}

// The same check fails with shorter timeouts.
func TestDisturbances_DetectImpatience(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Config){
		"ttl 20":               func(c *Config) { c.TTL = 20 * time.Second },
		"failover_timeout 1.5": func(c *Config) { c.Sync.FailoverTimeout = 1500 * time.Millisecond },
	} {
		harmed := false
		for seed := uint64(0); seed < 20 && !harmed; seed++ {
			cfg := shippedConfig(seed)
			change(&cfg)
			harmed = firstHarm(t, seed, cfg) != ""
		}
		if !harmed {
			t.Errorf("%s: no disturbance did any harm", name)
		}
	}
}
