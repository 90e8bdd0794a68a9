package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// newShippedWorld returns a converged cluster with the default settings in the mode that the seed selects, and its leader.
func newShippedWorld(t *testing.T, seed uint64) (*World, *node) {
	t.Helper()
	return newSettledWorld(t, seed, shippedConfig(seed))
}

func newSettledWorld(t *testing.T, seed uint64, cfg Config) (*World, *node) {
	t.Helper()
	w := NewWorld(seed, cfg, true)
	t.Cleanup(w.Close)
	settledLeader(t, w)
	w.run(cfg.TTL + w.between(0, 5*time.Second))
	return w, settledLeader(t, w)
}

func TestClosedPort_VotersReplacePrimary(t *testing.T) {
	t.Parallel()
	for seed := range uint64(24) {
		cfg := shippedConfig(seed)
		if seed/4%2 == 1 { // the standbys do not time out, and keep their dead connections
			cfg.WalTimeout = time.Hour
		}
		w, old := newSettledWorld(t, seed, cfg)
		repair := old.closePort(true)
		replaced := func() bool { return w.checks.holder != old.name && w.checks.holder != "" }
		if w.runUntil(14*time.Second, replaced) {
			t.Fatalf("seed %d: the primary was replaced before the stall timeout\n%s", seed, lastLines(w.trace, 60))
		}
		asynchronous := seed%4 == 3 // a failover would lose the commits of the clients that still reach the primary
		if w.runUntil(8*time.Second, replaced) == asynchronous {
			t.Fatalf("seed %d: replaced within 22 s: %t\n%s", seed, asynchronous, lastLines(w.trace, 60))
		}
		repair()
		if settledLeader(t, w); w.Lost != 0 {
			t.Errorf("seed %d: %d commits were lost", seed, w.Lost)
		}
	}
}

// The primary is not the only member that the standbys cannot reach, so a failover would not help.
func TestClosedPort_OnSeveralHostsKeepsPrimary(t *testing.T) {
	t.Parallel()
	for seed := range uint64(16) {
		w, leader := newShippedWorld(t, seed)
		epoch := w.store.decoded().LeaderEpoch.Epoch
		for i := range 2 + int(seed/4%2) {
			w.nodes[(leader.index+i)%3].closePort(seed/8 == 0)
		}
		if w.runUntil(3*time.Minute, func() bool { return w.store.decoded().LeaderEpoch.Epoch != epoch }) {
			t.Fatalf("seed %d: the leader has changed\n%s", seed, lastLines(w.trace, 60))
		}
	}
}

// The clients have exhausted a limit on connections, as they would on any other primary.
func TestClosedPort_KeepsPrimaryWhileItReplicates(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		if seed%4 == 3 { // asynchronous replication has no such failover
			continue
		}
		w, leader := newShippedWorld(t, seed)
		leader.closePort(false)
		if w.runUntil(2*time.Minute, func() bool { return w.Rules["freeze.freeze"] > 0 }) {
			t.Fatalf("seed %d: a standby has frozen\n%s", seed, lastLines(w.trace, 60))
		}
		for _, n := range w.nodes {
			n.pg.hangUp()
		}
		if !w.runUntil(8*time.Second, func() bool { return w.checks.holder != leader.name && w.checks.holder != "" }) {
			t.Fatalf("seed %d: the primary was not replaced when its streams ended\n%s", seed, lastLines(w.trace, 60))
		}
	}
}

// Commits continue, either over the established connections or without a standby, and a vote would only end them.
func TestClosedPort_KeepsPrimaryThatCommits(t *testing.T) {
	t.Parallel()
	for seed := range uint64(8) {
		cfg := shippedConfig(seed * 4)
		cfg.Sync.Strict = seed%2 == 0
		if cfg.Sync.Strict {
			cfg.Tags = []election.Tags{{FailoverPriority: 1}, {NoFailover: true}, {NoFailover: true}}
		}
		w, leader := newSettledWorld(t, seed, cfg)
		leader.closePort(!cfg.Sync.Strict)
		if w.runUntil(2*time.Minute, func() bool { return w.Rules["freeze.freeze"] > 0 }) {
			t.Fatalf("seed %d: a standby has frozen\n%s", seed, lastLines(w.trace, 60))
		}
	}
}

// Hazards 28 and 30 need one ttl after a power cut. The start of the servers and the votes must not add to it.
func TestColdBoot_TwoHostsWaitOneTTL(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		w, leader := newShippedWorld(t, seed*4)
		epoch := w.store.decoded().LeaderEpoch.Epoch
		w.store.stop()
		for _, n := range w.nodes {
			n.powerOff()
		}
		w.run(time.Minute)
		w.store.recover()
		for i := range 2 { // both standbys, or the leader and one standby
			w.nodes[(leader.index+i+int(seed%2))%3].powerOn()
		}
		elected := func() bool { return w.store.decoded().LeaderEpoch.Epoch != epoch }
		reach(t, w, 5*time.Second, "both agents", func() bool {
			return !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.power && (n.agent == nil || !n.agent.alive) })
		})
		if w.runUntil(w.cfg.TTL-time.Second, elected) {
			t.Fatalf("seed %d: the election did not wait for the third member\n%s", seed, lastLines(w.trace, 60))
		}
		reach(t, w, 2500*time.Millisecond, "an election", elected)
	}
}
