package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// newStallWorld returns a converged cluster that checks for stalls.
func newStallWorld(t *testing.T, seed uint64, members int, quorum bool, tune ...func(*Config)) *World {
	t.Helper()
	cfg := FaultFree(members)
	cfg.Health = true
	cfg.Refusals = true
	cfg.TTL = 30 * time.Second
	if quorum {
		cfg.Sync = election.SyncPolicy{Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 3 * time.Second}
	}
	for _, change := range tune {
		change(&cfg)
	}
	w := NewWorld(seed, cfg, true)
	t.Cleanup(w.Close)
	settledLeader(t, w)
	return w
}

func settledLeader(t *testing.T, w *World) *node {
	t.Helper()
	if !w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" }) || w.violation != nil {
		t.Fatalf("not converged: %s; violation: %v\n%s", w.checks.unconverged(), w.violation, lastLines(w.trace, 60))
	}
	return w.node(w.checks.holder)
}

// The primary's volume is the last to recover, and a standby's agent may be restarted just before that.
func TestStall_SharedStorageKeepsPrimary(t *testing.T) {
	t.Parallel()
	for seed := range uint64(30) {
		w := newStallWorld(t, seed, 1+int(seed%3), seed%2 == 0)
		primary := settledLeader(t, w)
		postmaster := primary.pg.pid
		length := w.between(12*time.Second, 40*time.Second)
		primary.stallDisk(length)
		for _, n := range w.nodes {
			if n == primary {
				continue
			}
			n.stallDisk(length - w.between(0, 4*time.Second))
			if w.chance(0.3) {
				w.after(length-5*time.Second, func() { n.killAgent(time.Second) })
			}
		}
		killed := w.runUntil(length+20*time.Second, func() bool {
			return primary.pg.pid != postmaster || !primary.pg.running()
		})
		if killed || w.Rules["leader.stalled"] == 0 || settledLeader(t, w) != primary {
			t.Fatalf("seed %d: the stall of %s was not detected, or ended the primary\n%s", seed, length,
				lastLines(w.trace, 60))
		}
	}
}

// Each fault ends before the stall timeout. Only a hang justifies a failover by then, and only one that loses nothing.
func TestStall_OnlyHangEndsEarly(t *testing.T) {
	t.Parallel()
	const length = 14 * time.Second
	hang := func(n *node) { n.w.after(length, n.pg.freeze()) }
	for name, c := range map[string]struct {
		inject           func(*node)
		quorum, replaced bool
	}{
		"hang":               {hang, true, true},
		"asynchronous hang":  {hang, false, false},
		"short hang":         {func(n *node) { n.w.after(8*time.Second, n.pg.freeze()) }, true, false},
		"the primary's disk": {func(n *node) { n.stallDisk(length) }, true, false},
		"overload":           {func(n *node) { n.starve(length) }, true, false},
	} {
		for seed := range uint64(4) {
			w := newStallWorld(t, seed, 2+int(seed%2), c.quorum, func(cfg *Config) { cfg.StallTimeout = 15 * time.Second })
			w.run(w.between(5*time.Second, 10*time.Second))
			primary := settledLeader(t, w)
			c.inject(primary)
			w.run(2 * length)
			if replaced := settledLeader(t, w) != primary; replaced != c.replaced || w.Lost != 0 {
				t.Fatalf("%s, seed %d: replaced: %t, lost: %d\n%s", name, seed, replaced, w.Lost, lastLines(w.trace, 60))
			}
		}
	}
}

func TestStall_FailoverPrecedesRestart(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		members := 1 + int(seed%3)
		w := newStallWorld(t, seed, members, seed%2 == 0)
		settledLeader(t, w).pg.freeze()
		want := "leader.resign"
		if members == 1 {
			want = "leader.restart_stalled"
		}
		if !w.runUntil(time.Minute, func() bool { return w.Rules[want] > 0 }) {
			t.Fatalf("seed %d: rule %s was not reached\n%s", seed, want, lastLines(w.trace, 60))
		}
		settledLeader(t, w)
	}
}

// Each fault lasts long enough for a failover, but not after the timeout has tripled.
func TestFailoverBackoff_EndsRepeatedFailovers(t *testing.T) {
	t.Parallel()
	pause := func(n *node) { n.w.after(7500*time.Millisecond, n.freeze()) }
	hang := func(n *node) { n.w.after(21*time.Second, n.pg.freeze()) }
	for name, c := range map[string]struct {
		members int
		inject  func(*node)
	}{"paused host": {3, pause}, "hung server": {3, hang}, "hung server without standbys": {1, hang}} {
		w := newStallWorld(t, 1, c.members, true)
		survives := func(then time.Duration) bool {
			primary := settledLeader(t, w)
			postmaster := primary.pg.pid
			c.inject(primary)
			w.runUntil(then, func() bool { return false })
			return settledLeader(t, w) == primary && primary.pg.pid == postmaster
		}
		got := []bool{survives(time.Minute), survives(time.Minute), survives(time.Minute)}
		got = append(got, survives(5*time.Minute), survives(time.Minute))
		if want := []bool{false, false, false, true, false}; !slices.Equal(got, want) {
			t.Errorf("%s: the primary survived: %v, want %v", name, got, want)
		}
	}
}

func TestFailoverBackoff_IgnoresCrashesAndSwitchovers(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(*node){
		"postmaster":    func(n *node) { n.kill("postmaster", time.Second) },
		"all processes": func(n *node) { n.kill("everything", 20*time.Second) },
		"switchover":    func(n *node) { n.w.request(election.FailoverRequest{Leader: n.name}) },
	} {
		w := newStallWorld(t, 1, 3, true)
		old := settledLeader(t, w)
		inject(old)
		w.runUntil(time.Minute, func() bool { return false })
		if settledLeader(t, w) == old {
			t.Errorf("%s: the leader has not changed", name)
		}
		for _, n := range w.nodes {
			if n.agent.Backoff().Count != 0 {
				t.Errorf("%s: counted by %s", name, n.name)
			}
		}
	}
}
