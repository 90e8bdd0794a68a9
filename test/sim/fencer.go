package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
)

// fencerMemory is what the fencer knows; a copy of it lies on disk, a little behind.
type fencerMemory struct {
	real.State
	ended uint64 // the greatest arm that a strike ended
	boot  int
}

// letsBe: a writable server without a token, or whose deadline passes, runs on (pause mode).
func (m *fencerMemory) letsBe() bool { return m.Policy == real.PolicyObserve }

// fencer is the process that alone starts and promotes the server, and silences it when the deadline passes. Its second process shares
// the memory and strikes a little later if the fencer itself is dead or frozen.
type fencer struct {
	proc
	mem  fencerMemory
	file fencerMemory
	// longest is the latest deadline of this arm, which the second process knows even when a new fencer has read an older one from the file.
	longest    election.Instant
	gen        uint64
	busy       bool
	postmaster int           // that it watches
	spared     time.Duration // until when the end of a pause explains a writer without a lease, in true time
	starting   *int          // counts the starts that were asked for and are not done; another process counts anew
	wire       time.Duration // when the last thing that was said arrives
	agent      *agent        // the connected one; only the newest is listened to
}

// comes: a server may come up by a start that was asked for.
func (f *fencer) comes() bool { return *f.starting > 0 && !f.w.bug(BugOvertakenStart) }

// goes: the server does not count as down yet.
func (f *fencer) goes() bool { return f.busy || f.comes() }

// saveSoon writes the file, for which there is always space; nobody waits for that.
func (f *fencer) saveSoon() {
	f.w.after(5*time.Millisecond, func() {
		if f.alive && f.n.power {
			f.file = f.mem
		}
	})
}

func (f *fencer) arm(t real.Token) error {
	switch {
	case t.Until <= f.now():
		return real.ErrPast
	case f.busy && f.n.pg.state != srvDown:
		return real.ErrBusy
	case f.mem.Armed && t.Arm == f.mem.Token.Arm:
		f.mem.Token.Lease = t.Lease
		return f.extend(t.Until, t.LeaderRevision)
	case t.Arm == 0 || t.Arm <= f.mem.ended || f.mem.Armed && t.Arm < f.mem.Token.Arm:
		return real.ErrArm
	}
	f.mem.Armed, f.mem.Token = true, t
	f.mem.LastArm = max(f.mem.LastArm, t.Arm)
	f.longest = t.Until
	f.watch()
	f.file = f.mem
	f.w.note(f.n.index, "fencer armed: epoch %d, leader revision %d, for %s", t.Arm, t.LeaderRevision, t.Until-f.now())
	f.w.checks.deadline(f.n, t)
	f.w.checks.writable(f.n)
	return nil
}

func (f *fencer) extend(until election.Instant, rev int64) error {
	if f.mem.Token.Until <= f.now() {
		return real.ErrPast
	}
	f.mem.Token.LeaderRevision = rev
	if until > f.mem.Token.Until {
		f.mem.Token.Until = until
		f.longest = until
		f.watch()
		f.w.checks.deadline(f.n, f.mem.Token)
	}
	return nil
}

func (f *fencer) check(arm uint64) error {
	switch {
	case f.mem.Armed && f.mem.Token.Arm == arm:
		return nil
	case arm != 0 && arm == f.mem.ended:
		return real.ErrPast
	}
	return real.ErrArm
}

func (f *fencer) renew(arm uint64, rev int64, until election.Instant) error {
	if err := f.check(arm); err != nil {
		return err
	}
	if until <= f.now() {
		return real.ErrPast
	}
	if err := f.extend(until, rev); err != nil {
		return err
	}
	f.saveSoon()
	return nil
}

// mayWrite says that the server may be made writable at this very moment.
func (f *fencer) mayWrite(arm uint64) error {
	if f.w.bug(BugPromoteUnarmed) {
		return nil
	}
	if err := f.check(arm); err != nil && !f.w.bug(BugPromoteAfterT) {
		return err
	}
	if f.mem.Token.Until <= f.now() && !f.w.bug(BugPromoteAfterT) {
		return real.ErrPast
	}
	return nil
}

func (f *fencer) disarm(arm uint64) error {
	if !f.mem.Armed && arm == f.mem.LastArm {
		return nil
	}
	if err := f.check(arm); err != nil {
		return err
	}
	pg := &f.n.pg
	if !f.w.bug(BugForgetBeforeDown) {
		if f.busy || pg.state == srvOrphaned && f.postmaster != 0 {
			return real.ErrBusy
		}
		if f.bound() && !f.mem.letsBe() {
			return real.ErrWritable
		}
	}
	f.mem.Armed = false
	f.gen++
	f.file = f.mem
	f.w.note(f.n.index, "fencer disarmed")
	f.w.checks.writable(f.n)
	f.sawWritable()
	return nil
}

// localOnly is the argument of a server that nobody outside can reach.
const localOnly = "local"

func (f *fencer) start(spec real.StartSpec) error {
	pg, local := &f.n.pg, slices.Contains(spec.Args, localOnly)
	switch {
	case pg.running():
		return real.ErrRunning
	case f.busy || pg.state != srvDown:
		return real.ErrBusy
	case f.n.disk.kind != election.DataCluster && !local:
		return errNot("start: no data")
	}
	if spec.Primary {
		if err := f.mayWrite(spec.Arm); err != nil {
			return err
		}
	}
	f.n.disk.signal = !spec.Primary
	f.mem.Primary, f.mem.Promoted = spec.Primary, false
	f.file = f.mem
	pg.start(f.n.upstream, local) // what the files say by now
	f.postmaster = pg.pid
	return nil
}

func (f *fencer) promote(arm uint64) error {
	if err := f.mayWrite(arm); err != nil {
		return err
	}
	if !f.n.pg.running() {
		return real.ErrNotRunning
	}
	f.mem.Promoted = true
	f.file = f.mem
	f.n.pg.promote()
	return nil
}

// watch has the deadline pass on the node's own clock.
func (f *fencer) watch() {
	f.gen++
	gen := f.gen
	due := func() bool { return gen == f.gen && f.mem.Armed && f.n.power && f.n.frozen == 0 }
	f.w.at(f.n.trueAt(f.mem.Token.Until), func() {
		if !due() || f.w.bug(BugFencerIgnoresT) {
			return
		}
		lag := f.w.between(0, 3*time.Millisecond)
		if !f.alive || f.halted() {
			lag += 50 * time.Millisecond
		}
		f.w.after(lag, func() {
			if due() {
				f.expire()
			}
		})
	})
}

func (f *fencer) expire() {
	if f.mem.letsBe() {
		f.lapse()
	} else {
		f.strike()
	}
}

// strike ends the arm and the server with it.
func (f *fencer) strike() {
	w := f.w
	w.note(f.n.index, "fencer strikes: deadline of epoch %d passed", f.mem.Token.Arm)
	f.mem.Armed, f.mem.ended = false, f.mem.Token.Arm
	f.gen++
	f.file = f.mem
	f.tell(real.Event{Kind: real.EventFenced, Arm: f.mem.ended, At: f.now()})
	f.down()
}

// afterThaw is the first thing that runs when a whole node goes on.
func (f *fencer) afterThaw() {
	if f.mem.Armed && f.now() >= f.mem.Token.Until && !f.w.bug(BugFencerIgnoresT) {
		if !f.mem.letsBe() {
			f.n.pg.exit("struck at the thaw")
		}
		f.expire()
		return
	}
	if f.busy { // the freeze came in the middle of it
		f.n.pg.exit("struck at the thaw")
	}
	if f.mem.Armed {
		f.watch()
	}
}

// down is the procedure that leaves no process, and says so then.
func (f *fencer) down() {
	if f.busy {
		return
	}
	f.busy = true
	w := f.w
	w.after(w.tail(time.Millisecond, 80*time.Millisecond), f.downDone)
}

func (f *fencer) downDone() {
	if f.n.frozen > 0 {
		f.w.after(10*time.Millisecond, f.downDone)
		return
	}
	f.n.pg.exit("silenced")
	f.busy = false
	f.run(func() {
		if !f.busy && f.n.pg.state == srvDown {
			f.postmaster = 0
			f.reportDown(f.n.pg.pid)
		}
	})
}

func (f *fencer) reportDown(pid int) {
	f.w.checks.reportedDown(f.n)
	f.tell(real.Event{Kind: real.EventDown, Pid: pid})
}

// exited is the end of the postmaster, as the kernel reports it.
func (f *fencer) exited(pid int) {
	f.run(func() {
		if f.busy || f.postmaster != pid || f.n.pg.pid != pid {
			return
		}
		f.tell(real.Event{Kind: real.EventExited, Pid: pid})
		if f.w.bug(BugDownAtExit) {
			f.postmaster = 0
			f.reportDown(pid)
			return
		}
		f.down()
	})
}

// sawWritable looks after a grace whether a server is writable without a token.
func (f *fencer) sawWritable() {
	if f.w.bug(BugPromoteUnarmed) || f.w.bug(BugForgetBeforeDown) {
		return
	}
	f.w.after(unarmedGrace, func() {
		f.run(func() {
			if f.bound() && !f.mem.Armed && !f.busy && !f.mem.letsBe() {
				f.w.note(f.n.index, "fencer: writable without a token")
				f.down()
			}
		})
	})
}

// says is when something that is sent now arrives: what the fencer says comes in the order in which it said it, answers and events alike.
func (f *fencer) says(took time.Duration) time.Duration {
	f.wire = max(f.wire, f.w.now+took)
	return f.wire - f.w.now
}

// tell sends word to the connected agent.
func (f *fencer) tell(ev real.Event) {
	f.run(func() {
		a := f.agent
		f.w.after(f.says(time.Millisecond), func() {
			if a != nil && f.agent == a {
				a.run(func() { a.Fencer.Event(ev) })
			}
		})
	})
}

// begin starts the process anew, with what its predecessor left on disk.
func (f *fencer) begin() {
	f.proc.begin()
	f.mem, f.agent, f.starting = f.file, nil, new(int)
	if f.mem.boot != f.n.boots {
		f.mem.boot, f.mem.PromiseUntil, f.mem.LostAt = f.n.boots, 0, f.now()
		f.file = f.mem
	}
	if f.w.bug(BugForgetPromise) {
		f.mem.PromiseUntil, f.mem.LostAt = 0, 0
	}
	f.takeOver()
	pg := &f.n.pg
	f.w.note(f.n.index, "fencer starts (armed %t)", f.mem.Armed)
	f.gen++
	if f.mem.Armed {
		f.watch()
	}
	f.postmaster = 0
	switch {
	case pg.running():
		f.postmaster = pg.pid
	case pg.state == srvOrphaned:
		f.busy = false
		f.down()
	}
	f.sawWritable()
	f.w.checks.writable(f.n)
}

func (f *fencer) kill() {
	f.proc.kill()
	if f.agent != nil {
		a := f.agent
		f.agent = nil
		f.w.after(time.Millisecond, func() { a.run(a.fencerLost) })
	}
}

// state is what the fencer says of itself.
func (f *fencer) state() real.State {
	st := f.mem.State
	st.Postmaster, st.Busy, st.Starting, st.PID = f.postmaster, f.goes(), f.comes(), 2+f.pid
	if f.w.bug(BugForgetPromise) {
		st.LostAt = 0
	}
	return st
}
