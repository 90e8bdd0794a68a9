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
