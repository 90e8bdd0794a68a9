package sim

import (
	"math"
	"time"

	real "github.com/pgha/pgha/internal/fencer"
)

// The operator is responsible for a paused cluster. Its agents do not promote, start or stop servers, and its fencers
// do not kill a writable server whose deadline has passed or that never had one. The single-writer checks therefore
// exclude a server while its fencer has that policy, and briefly afterwards.

// unarmedGrace is how long a writable server may run without a token before the fencer kills it.
const unarmedGrace = time.Second

// pause pauses the cluster for the duration of a fault.
func (w *World) pause() {
	if w.wanted.Pause {
		return
	}
	w.change("pause", func(s *settings) { s.Pause = true })
	w.repairAfter(w.faultDuration(), func() { w.change("resume", func(s *settings) { s.Pause = false }) })
}

// setPolicy sets the policy for a writable server that has no valid deadline.
func (f *fencer) setPolicy(p real.Policy) error {
	if f.mem.observeOnly() && p != real.PolicyObserve {
		f.exemptUntil = f.w.now + unarmedGrace + deadlineSlack
		if f.mem.Armed { // a deadline set during the pause may not be backed by a lease
			f.exemptUntil = max(f.exemptUntil, f.n.trueAt(f.mem.Token.Until)+deadlineSlack)
		}
	}
	f.mem.Policy = p
	f.file = f.mem
	f.sawWritable()
	return nil
}

// lapse invalidates the token without killing the server.
func (f *fencer) lapse() {
	f.w.note(f.n.index, "fencer: deadline of epoch %d passed, and the cluster is paused", f.mem.Token.Arm)
	arm := f.mem.Token.Arm
	f.mem.Armed = false
	f.gen++
	f.saveSoon()
	f.notify(real.Event{Kind: real.EventExpired, Arm: arm})
}

// suspendGrace is called when the fencer dies or freezes before it has killed a server that a pause left writable. The
// grace period restarts when a fencer runs again.
func (f *fencer) suspendGrace() {
	if !f.mem.Armed && f.mayBeWritable() {
		f.exemptUntil = math.MaxInt64
	}
}

// extendGrace restarts the grace period for a fencer that was frozen with its node.
func (f *fencer) extendGrace() {
	if !f.mem.Armed && f.mayBeWritable() {
		f.exemptUntil = max(f.exemptUntil, f.w.now+unarmedGrace+deadlineSlack)
	}
}

// resumeGrace restarts a suspended grace period.
func (f *fencer) resumeGrace() {
	if f.exemptUntil == math.MaxInt64 {
		f.exemptUntil = f.w.now + unarmedGrace + deadlineSlack
	}
}

// exempt reports whether a node's server is, or was until recently, the operator's responsibility.
func (c *checks) exempt(n *node) bool {
	return n.fencer.mem.observeOnly() || c.now < n.fencer.exemptUntil
}

// mayBeWritable reports whether the server is writable or has been requested to become writable.
func (f *fencer) mayBeWritable() bool {
	return f.n.pg.open || f.n.pg.running() && (f.mem.Primary || f.mem.Promoted)
}

// leavePaused stops the agent of a paused cluster cleanly. Its server keeps running.
func (a *agent) leavePaused() {
	a.spawn(func(t *task) {
		a.Detach(a.ctx())
		a.note("agent stopped, the cluster is paused")
		a.w.after(0, func() {
			a.kill()
			a.w.checks.health(a.n)
		})
		a.n.superviseAgent(a.w.between(time.Second, 20*time.Second))
	})
}
