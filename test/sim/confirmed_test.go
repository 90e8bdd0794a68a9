package sim

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// The only standby that has the last commits returns from a snapshot, and the last leader stays off for three times
// ttl. No member may lead meanwhile, and no commit is lost once the last leader is back.
func TestConfirmed_RevertedVoterIsNotElected(t *testing.T) {
	t.Parallel()
	for seed := range uint64(10) {
		w, leader := quorumWorld(t, seed, FaultFree(3), 1)
		reverted, lagging := w.nodes[(leader.index+1)%3], w.nodes[(leader.index+2)%3]
		check := func(ok bool, what string) {
			t.Helper()
			if !ok || w.violation != nil {
				t.Fatalf("seed %d: %s; violation %v\n%s", seed, what, w.violation, strings.Join(w.trace, "\n"))
			}
		}
		lagging.powerOff()
		snapshot := reverted.disk
		snapshot.wal = slices.Clone(snapshot.wal)
		check(w.runUntil(time.Minute, func() bool {
			confirmed := w.store.decoded().Status.Confirmed.LSN
			return confirmed > max(snapshot.end(), lagging.disk.end())
		}), "no later position was confirmed")

		leader.powerOff()
		reverted.powerOff()
		reverted.disk = snapshot
		reverted.powerOn()
		lagging.powerOn()
		elected := w.runUntil(3*w.cfg.TTL+time.Minute, func() bool {
			return w.checks.holder != "" && w.checks.holder != leader.name
		})
		check(!elected && w.Rules["freeze.vote"] > 0, "the voters must vote, and elect no member")

		leader.powerOn()
		check(w.runUntil(5*time.Minute, func() bool { return w.checks.unconverged() == "" }), "not converged")
		check(w.checks.holder == leader.name, w.checks.holder+" leads")
	}
}

// After a power cut, the last leader lacks the commits since its last publication, and its WAL ends like intact WAL.
// The only voter that has them boots last. See docs/development/decisions/0015-wait-for-absent-voter.md.
func TestPowerCut_WaitForVoterNeedsNoEvidence(t *testing.T) {
	t.Parallel()
	detectWithScript(t, BugWaitOnlyOnEvidence, func(t *testing.T, seed uint64, bug Bug) *World {
		t.Helper()
		cfg := FaultFree(3)
		cfg.Bug, cfg.TTL, cfg.LoopWait = bug, 30*time.Second, 3*time.Second
		w, leader := quorumWorld(t, seed, cfg, 1)
		lagging, late := w.nodes[(leader.index+1)%3], w.nodes[(leader.index+2)%3]
		w.run(w.between(5*time.Second, 10*time.Second))
		lagging.powerOff()
		w.run(time.Second)
		leader.powerOff()
		late.powerOff()

		d := &leader.disk
		known := max(w.store.decoded().Status.Optime, lagging.disk.end(), d.ctl.Checkpoint+1)
		for len(d.wal) > 1 && d.wal[len(d.wal)-2].end >= known {
			d.wal = slices.Clip(d.wal[:len(d.wal)-1])
		}
		d.confirmed, d.ctl.MinRecoveryEnd = min(d.confirmed, d.end()), min(d.ctl.MinRecoveryEnd, d.end())
		w.damaged = &damage{leader, late.disk.end()}

		w.run(2 * cfg.TTL) // the leader key expires, so that only the wait for the voter is left
		leader.powerOn()
		lagging.powerOn()
		w.run(cfg.TTL * 2 / 3)
		late.powerOn()
		converged := w.runUntil(5*time.Minute, func() bool { return w.checks.unconverged() == "" })
		if lost := w.violation != nil && w.violation.Check == NoCommitLost; !converged && !lost {
			t.Fatalf("seed %d: converged: %t; violation: %v\n%s", seed, converged, w.violation, lastLines(w.trace, 60))
		}
		return w
	})
}
