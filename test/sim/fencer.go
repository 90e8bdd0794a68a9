package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
)

// fencerMemory is the fencer's state. The copy on disk may lag slightly.
type fencerMemory struct {
	real.State
	ended uint64 // the highest arm that ended in fencing
	boot  int
}

// observeOnly reports whether the fencer is in pause mode, in which it does not kill a writable server that has no
// token or whose deadline has passed.
func (m *fencerMemory) observeOnly() bool { return m.Policy == real.PolicyObserve }

// fencer is the only process that starts and promotes the server. It kills the server when the deadline passes. The
// backup fencer shares its memory and acts slightly later if the fencer is dead or frozen.
type fencer struct {
	proc
	mem  fencerMemory
	file fencerMemory
	// longest is the latest deadline of the current arm. The backup fencer retains it even if a restarted fencer has
	// read an older deadline from the file.
	longest     election.Instant
	gen         uint64
	busy        bool
	postmaster  int           // PID of the monitored postmaster
	exemptUntil time.Duration // true time until which a recent pause excuses a writer without a lease
	starting    *int          // number of pending start requests; each process has its own counter
	lastArrival time.Duration // arrival time of the last message sent
	agent       *agent        // the most recently connected agent; older connections are rejected
}

// startPending reports whether a pending request may still start the server.
func (f *fencer) startPending() bool { return *f.starting > 0 && !f.w.bug(BugOvertakenStart) }

// notDown reports whether the server must not be considered down yet.
func (f *fencer) notDown() bool { return f.busy || f.startPending() }

// saveSoon writes the state file asynchronously. The write succeeds even on a full disk.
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
		return real.ErrDeadlinePassed
	case f.busy && f.n.pg.state != srvDown:
		return real.ErrBusy
	case f.mem.Armed && t.Arm == f.mem.Token.Arm:
		f.mem.Token.Lease = t.Lease
		return f.extend(t.Until, t.LeaderRevision)
	case t.Arm == 0 || t.Arm <= f.mem.ended || f.mem.Armed && t.Arm < f.mem.Token.Arm:
		return real.ErrArmMismatch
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
		return real.ErrDeadlinePassed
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
		return real.ErrDeadlinePassed
	}
	return real.ErrArmMismatch
}

func (f *fencer) renew(arm uint64, rev int64, until election.Instant) error {
	if err := f.check(arm); err != nil {
		return err
	}
	if until <= f.now() {
		return real.ErrDeadlinePassed
	}
	if err := f.extend(until, rev); err != nil {
		return err
	}
	f.saveSoon()
	return nil
}

// mayWrite returns an error unless the server may be made writable now.
func (f *fencer) mayWrite(arm uint64) error {
	if f.w.bug(BugPromoteUnarmed) {
		return nil
	}
	if err := f.check(arm); err != nil && !f.w.bug(BugPromoteAfterDeadline) {
		return err
	}
	if f.mem.Token.Until <= f.now() && !f.w.bug(BugPromoteAfterDeadline) {
		return real.ErrDeadlinePassed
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
	if !f.w.bug(BugDisarmBeforeDown) {
		if f.busy || pg.state == srvOrphaned && f.postmaster != 0 {
			return real.ErrBusy
		}
		if f.mayBeWritable() && !f.mem.observeOnly() {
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

// localOnly is the start argument for a server that accepts only local connections.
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
	pg.start(f.n.upstream, local) // use the current configuration files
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

// watch schedules the expiry of the deadline on the node's clock.
func (f *fencer) watch() {
	f.gen++
	gen := f.gen
	due := func() bool { return gen == f.gen && f.mem.Armed && f.n.power && f.n.frozen == 0 }
	f.w.at(f.n.trueAt(f.mem.Token.Until), func() {
		if !due() || f.w.bug(BugFencerIgnoresDeadline) {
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
	if f.mem.observeOnly() {
		f.lapse()
	} else {
		f.fence()
	}
}

// fence ends the arm and kills the server.
func (f *fencer) fence() {
	w := f.w
	w.note(f.n.index, "fencer kills the server: deadline of epoch %d passed", f.mem.Token.Arm)
	f.mem.Armed, f.mem.ended = false, f.mem.Token.Arm
	f.gen++
	f.file = f.mem
	f.notify(real.Event{Kind: real.EventFenced, Arm: f.mem.ended, At: f.now()})
	f.down()
}

// afterThaw runs first when a frozen node resumes.
func (f *fencer) afterThaw() {
	if f.mem.Armed && f.now() >= f.mem.Token.Until && !f.w.bug(BugFencerIgnoresDeadline) {
		if !f.mem.observeOnly() {
			f.n.pg.exit("fenced at thaw")
		}
		f.expire()
		return
	}
	if f.busy { // the node froze during fencing
		f.n.pg.exit("fenced at thaw")
	}
	if f.mem.Armed {
		f.watch()
	}
}

// down kills all server processes and then reports the server as down.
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
	f.notify(real.Event{Kind: real.EventDown, Pid: pid})
}

// exited handles the kernel's notification that the postmaster has exited.
func (f *fencer) exited(pid int) {
	f.run(func() {
		if f.busy || f.postmaster != pid || f.n.pg.pid != pid {
			return
		}
		f.notify(real.Event{Kind: real.EventExited, Pid: pid})
		if f.w.bug(BugDownAtExit) {
			f.postmaster = 0
			f.reportDown(pid)
			return
		}
		f.down()
	})
}

// sawWritable kills the server if it is still writable without a token after a grace period.
func (f *fencer) sawWritable() {
	if f.w.bug(BugPromoteUnarmed) || f.w.bug(BugDisarmBeforeDown) {
		return
	}
	f.w.after(unarmedGrace, func() {
		f.run(func() {
			if f.mayBeWritable() && !f.mem.Armed && !f.busy && !f.mem.observeOnly() {
				f.w.note(f.n.index, "fencer: writable without a token")
				f.down()
			}
		})
	})
}

// sendDelay returns the delay of a message sent now. Responses and events arrive in the order in which they were sent.
func (f *fencer) sendDelay(took time.Duration) time.Duration {
	f.lastArrival = max(f.lastArrival, f.w.now+took)
	return f.lastArrival - f.w.now
}

// notify sends an event to the connected agent.
func (f *fencer) notify(ev real.Event) {
	f.run(func() {
		a := f.agent
		f.w.after(f.sendDelay(time.Millisecond), func() {
			if a != nil && f.agent == a {
				a.run(func() { a.Fencer.Event(ev) })
			}
		})
	})
}

// begin starts the process with the state that its predecessor saved.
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
	f.resumeGrace()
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

// state returns the fencer's response to a state request.
func (f *fencer) state() real.State {
	st := f.mem.State
	st.Postmaster, st.Busy, st.Starting, st.PID = f.postmaster, f.notDown(), f.startPending(), 2+f.pid
	if f.w.bug(BugForgetPromise) {
		st.LostAt = 0
	}
	return st
}
