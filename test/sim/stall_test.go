package sim

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// newStallWorld returns a converged cluster that checks for stalls.
func newStallWorld(t *testing.T, seed uint64, members int, quorum bool) *World {
	t.Helper()
	cfg := FaultFree(members)
	cfg.Health = true
	cfg.TTL = 30 * time.Second
	if quorum {
		cfg.Sync = election.SyncPolicy{Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 3 * time.Second}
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
	for seed := range uint64(60) {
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
		killed := w.runUntil(length+time.Minute, func() bool { return primary.pg.pid != postmaster || !primary.pg.running() })
		if killed || w.Rules["leader.stalled"] == 0 || settledLeader(t, w) != primary {
			t.Fatalf("seed %d: the stall of %s was not detected, or ended the primary\n%s", seed, length, lastLines(w.trace, 60))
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
