package sim

import (
	"math"
	"time"

	real "github.com/pgha/pgha/internal/fencer"
)

// A paused cluster is the operator's: its agents promote, start and stop nothing, and its fencers let a
// writable server be, whose deadline passes or who never had one. So while a fencer has that policy, and
// for a moment after, the checks of one writer do not speak of its server.

// unarmedGrace is how long a writable server may run without a token before the fencer ends it.
const unarmedGrace = time.Second

// pause has an operator pause the cluster, for as long as a fault lasts.
func (w *World) pause() {
	if w.wanted.Pause {
		return
	}
	w.change("pause", func(s *settings) { s.Pause = true })
	w.mending(w.spell(), func() { w.change("end of the pause", func(s *settings) { s.Pause = false }) })
}

// obey takes over the policy towards a writable server that no deadline speaks for.
func (f *fencer) obey(p real.Policy) error {
	if f.mem.letsBe() && p != real.PolicyObserve {
		f.spared = f.w.now + unarmedGrace + deadlineSlack
		if f.mem.Armed { // perhaps by a word given during the pause, behind which there is no lease
			f.spared = max(f.spared, f.n.trueAt(f.mem.Token.Until)+deadlineSlack)
		}
	}
	f.mem.Policy = p
	f.file = f.mem
	f.sawWritable()
	return nil
}

// lapse ends the token and lets the server run on.
func (f *fencer) lapse() {
	f.w.note(f.n.index, "fencer: deadline of epoch %d passed, and the cluster is paused", f.mem.Token.Arm)
	arm := f.mem.Token.Arm
	f.mem.Armed = false
	f.gen++
	f.saveSoon()
	f.tell(real.Event{Kind: real.EventLapsed, Arm: arm})
}

// leaveBehind is the death, or the standing still, of a fencer that was about to end what a pause had left
// writable: that is up to the next one now, or to it when it runs again, with the same time.
func (f *fencer) leaveBehind() {
	if !f.mem.Armed && f.bound() {
		f.spared = math.MaxInt64
	}
}

// goOn is the same for a fencer that stood still with its node.
func (f *fencer) goOn() {
	if !f.mem.Armed && f.bound() {
		f.spared = max(f.spared, f.w.now+unarmedGrace+deadlineSlack)
	}
}

// takeOver begins that time.
func (f *fencer) takeOver() {
	if f.spared == math.MaxInt64 {
		f.spared = f.w.now + unarmedGrace + deadlineSlack
	}
}

// handsOff says that the server of a node is left to the operator, or was until a moment ago.
func (c *checks) handsOff(n *node) bool { return n.fencer.mem.letsBe() || c.now < n.fencer.spared }

// bound says that the server is writable, or was told to become so.
func (f *fencer) bound() bool {
	return f.n.pg.open || f.n.pg.running() && (f.mem.Primary || f.mem.Promoted)
}

// leavePaused is the end in order of an agent of a paused cluster: its server runs on without it.
func (a *agent) leavePaused() {
	a.spawn(func(t *task) {
		a.HandsOff(a.ctx())
		a.note("agent stopped, the cluster is paused")
		a.w.after(0, func() {
			a.kill()
			a.w.checks.health(a.n)
		})
		a.n.superviseAgent(a.w.between(time.Second, 20*time.Second))
	})
}
