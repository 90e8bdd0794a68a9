package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// The agent of a crashed primary is partitioned and reconnects. It sends a start request to a frozen fencer and times
// out. When the fencer thaws, it first reports the earlier action of the backup fencer ("down", for the previous
// server) and then starts the server. The agent must not consider the server down, or it would modify the data
// directory of a running server.
func TestFencer_DelayedStartIsNotSeenAsDown(t *testing.T) {
	t.Parallel()
	detectWithScript(t, BugOvertakenStart, delayStart)
}

func delayStart(t *testing.T, seed uint64, bug Bug) *World {
	t.Helper()
	cfg := FaultFree(3)
	cfg.Bug = bug
	w := NewWorld(seed, cfg, true)
	defer w.Close()
	if !w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" }) {
		t.Fatal("not converged: " + w.checks.unconverged())
	}
	p := w.node(w.checks.holder)
	repair := w.net.severBoth(p.index, w.store.index())
	p.killAgent(time.Second)
	p.pg.killPostmaster()
	if !w.runUntil(5*time.Second,
		func() bool { return p.agent != nil && p.agent.alive && p.agent.Fencer.IsDown() }) {
		t.Fatalf("no restarted agent detected that the server is down\n%s", strings.Join(w.trace, "\n"))
	}
	thaw := p.freezeFencer()
	replaced := func() bool { return w.checks.holder != "" && w.checks.holder != p.name }
	if !w.runUntil(time.Minute, replaced) {
		t.Fatal("no other member became the leader")
	}
	repair()
	if !w.runUntil(time.Minute, func() bool { return *p.fencer.starting > 0 && !p.agent.Fencer.Starting() }) {
		t.Fatalf("no start request timed out\n%s", strings.Join(w.trace, "\n"))
	}
	thaw()
	w.runUntil(time.Minute, func() bool { return w.violation != nil })
	caught := w.violation != nil
	if caught && w.violation.Check != DownIsDown {
		t.Errorf("violation: %v\n%s", w.violation, strings.Join(w.trace, "\n"))
	}
	if bug == NoBug && p.agent.Local.Server != election.ServerRunning {
		t.Errorf("got server state %v, want running", p.agent.Local.Server)
	}
	return w
}
