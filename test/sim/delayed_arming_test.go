package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// A new leader arms a frozen fencer and times out, and then an operator shortens the ttl. When the fencer thaws, it
// accepts the deadline of the longer lease, with which the server would outlive a shorter lease. The key must therefore
// not have moved to a shorter lease by then.
func TestFencer_DelayedArmKeepsLongerLease(t *testing.T) {
	t.Parallel()
	detectWithScript(t, BugLateArm, delayArm)
}

func delayArm(t *testing.T, seed uint64, bug Bug) *World {
	t.Helper()
	cfg := FaultFree(3)
	cfg.Bug, cfg.TTL, cfg.KeepFencer = bug, time.Minute, true
	w := NewWorld(seed, cfg, true)
	defer w.Close()
	if !w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" }) {
		t.Fatal("not converged: " + w.checks.unconverged())
	}
	p := w.node(w.checks.holder)
	q := w.nodes[(p.index+1)%len(w.nodes)]
	thaw := q.freezeFencer()
	w.request(election.FailoverRequest{Leader: p.name, Candidate: q.name})
	if !w.runUntil(time.Minute, func() bool { return q.agent.Leadership.Held() }) {
		t.Fatalf("%s did not become the leader\n%s", q.name, strings.Join(w.trace, "\n"))
	}
	lease := q.agent.Leadership.Lease
	w.cfg.SlowAgent = 1 // lets the lease loop run between two promotion attempts
	w.change("a shorter ttl", func(s *settings) { s.TTL = 5 * time.Second })
	shorter := w.runUntil(30*time.Second, func() bool { return w.store.decoded().Leader.Lease != lease })
	if shorter && bug == NoBug {
		t.Errorf("the key moved to a shorter lease\n%s", strings.Join(w.trace, "\n"))
	}
	thaw()
	w.runUntil(time.Minute, q.pg.canAck)
	q.freezeAgent() // the lease expires, and only the fencer can stop the server
	w.runUntil(time.Minute, func() bool { return w.violation != nil })
	return w
}
