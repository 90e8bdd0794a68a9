package sim

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// serverState is the lifecycle state of a server.
type serverState uint8

const (
	srvDown     serverState = iota
	srvStarting             // in recovery, not accepting connections
	srvStandby
	srvPrimary
	srvStopping // shutdown was requested
	srvOrphaned // the postmaster is dead, but backends are still running
)

// server models the processes of one PostgreSQL server. Its data is in disk.
type server struct {
	proc
	state          serverState
	failed         int              // consecutive random start failures
	since          time.Duration    // start time
	open           bool             // backends exist that can acknowledge a commit
	local          bool             // accepts only local connections (during bootstrap)
	promoting      bool             // promotion was requested
	replayed       pgstate.LSN      // a standby's replay position
	settingsTooLow bool             // replay is paused because the primary has a higher setting
	replaced       bool             // an update has replaced its programs, so that it cannot start a WAL receiver
	lagsUntil      time.Duration    // replay does not catch up with the received WAL before this time
	received       bool             // a WAL receiver has run since the start
	restoringSince election.Instant // when streaming ended while the archive was hung, or zero
	upstream       string
	stream         *stream
	dials          int
	senders        []*stream // streams to standbys, in connection order
	served         int       // number of walsenders started
	// The settings that the postmaster and the checkpointer have loaded.
	master, sync syncFiles
	waiters      []record    // commits that have not been acknowledged yet
	released     pgstate.LSN // commits up to this LSN may be acknowledged
	// leaderEpoch is the epoch in which this server became writable.
	leaderEpoch uint64
	began       record // the last WAL record when it became a primary
}

// stream is a replication connection.
type stream struct {
	from, to *server
	number   int // PID of the walsender
	fromPid  int
	toPid    int
	acked    pgstate.LSN // the flush position known to the primary
	busy     bool
	behind   bool // in state "catchup", in which confirmations do not count
	stuck    time.Duration
	// lastMessage is the time of the last keepalive that has reached the standby.
	lastMessage time.Time
	// closed is set when the standby's end is closed, and ended when the walsender has exited.
	closed, ended bool
	lastArrival   time.Duration // arrival time of the last message to the primary
	sync          syncFiles     // the settings that the walsender has loaded
}

func (s *server) disk() *disk { return &s.n.disk }

// running reports whether the postmaster is alive.
func (s *server) running() bool { return s.state != srvDown && s.state != srvOrphaned }

// canAck reports whether the server could acknowledge a commit now.
func (s *server) canAck() bool { return s.open && !s.local && !s.halted() && s.n.power }

// settle runs the checks after writability may have changed.
func (s *server) settle() { s.w.checks.writable(s.n) }

// setOpen sets whether backends can acknowledge commits.
func (s *server) setOpen(open bool) {
	if s.open == open {
		return
	}
	s.open = open
	if open {
		s.client()
	} else {
		s.waiters = nil // waiting clients are disconnected without a response
	}
	s.settle()
}

// client generates commits for as long as this postmaster accepts them.
func (s *server) client() {
	w, pid := s.w, s.pid
	w.after(w.between(w.cfg.CommitEvery/2, w.cfg.CommitEvery*3/2), func() {
		if s.pid == pid && s.open {
			s.commit()
			s.client()
		}
	})
}

// later runs step after d, unless this postmaster has exited by then.
func (s *server) later(d time.Duration, step func()) {
	pid := s.pid
	s.w.after(d, func() {
		s.run(func() {
			if s.pid == pid && s.running() {
				step()
			}
		})
	})
}

// maxStartFailures limits consecutive random start failures. The backoff doubles after each, so an unlucky sequence
// could otherwise exceed any liveness bound.
const maxStartFailures = 5

// start starts a postmaster. The data directory determines its role.
func (s *server) start(upstream string, local bool) {
	w, d := s.w, s.disk()
	s.begin()
	s.since = w.now
	w.note(s.n.index, "postmaster %d starts (standby %t, timeline %d, %s)", s.pid, d.signal, d.tl, d.end())
	s.state, s.promoting, s.local, s.received, s.settingsTooLow = srvStarting, false, local, false, false
	s.master, s.sync, s.waiters, s.released = s.n.sync, s.n.sync, nil, 0
	s.upstream, s.restoringSince, s.replaced = upstream, 0, false
	s.replayed = d.ctl.Checkpoint
	took := w.between(50*time.Millisecond, 400*time.Millisecond)
	if d.ctl.State == wal.InProduction && !d.signal {
		took += w.tail(0, w.cfg.RecoveryMax)
	}
	took += s.n.slowDisk()
	if w.cfg.StartFails > 0 && w.chance(w.cfg.StartFails) && !w.healed && s.failed < maxStartFailures {
		s.failed++
		s.later(took, func() { s.exit("could not start") })
		return
	}
	s.failed = 0
	s.later(took, func() {
		if s.n.full() && w.chance(0.5) {
			s.exit("could not start: no space left on device")
			return
		}
		s.overflow()
		if d.signal {
			s.becomeStandby()
			return
		}
		w.note(s.n.index, "server is a primary on timeline %d at %s", d.tl, d.end())
		s.lead(false)
	})
}

// lead makes the server a writable primary.
func (s *server) lead(promoted bool) {
	d := s.disk()
	d.ctl.State, d.signal = wal.InProduction, false
	s.state, s.replayed = srvPrimary, d.end()
	s.w.checks.primary(s.n, promoted)
	s.setOpen(true)
}

// overflow crashes a server with a full disk when it needs a new WAL segment.
func (s *server) overflow() {
	if !s.n.full() {
		return
	}
	s.later(s.w.between(0, 10*time.Second), func() {
		if s.n.full() && (s.state == srvPrimary || s.stream != nil) {
			s.exit("no space left on device")
		}
	})
}

func (s *server) becomeStandby() {
	w, d := s.w, s.disk()
	d.ctl.State = wal.InArchiveRecovery
	s.state = srvStandby
	s.catchUpReplay()
	s.dial(0)
	w.note(s.n.index, "server is a standby on timeline %d at %s", d.tl, d.end())
}

// catchUpReplay replays the local WAL after a delay.
func (s *server) catchUpReplay() {
	d := s.disk()
	if s.state != srvStandby || s.replayed >= d.end() {
		return
	}
	s.later(s.w.tail(5*time.Millisecond, 2*time.Second), func() {
		if s.state == srvStandby && s.w.now >= s.lagsUntil {
			s.replayed = s.disk().end()
			s.noteReplay()
		}
	})
}

func (s *server) noteReplay() {
	d := s.disk()
	d.ctl.MinRecoveryEndTimeline, d.ctl.MinRecoveryEnd = d.tl, s.replayed
}

// promote replays all local WAL, ends recovery and starts a new timeline. Other members may have used the numbers below
// the timeline that the leader epoch reserved, so placeholder history files make PostgreSQL skip them.
func (s *server) promote() {
	if s.state != srvStandby || s.promoting || s.resumeReplay() {
		return
	}
	s.promoting = true
	w, reserved := s.w, s.n.reserved
	s.later(w.tail(20*time.Millisecond, w.cfg.PromoteMax)+s.n.slowDisk(), func() {
		if s.state != srvStandby {
			return
		}
		s.hangUp()
		d := s.disk()
		next := max(s.n.newestTL+1, reserved)
		s.n.branch(next)
		d.append(w.newRecord(next, d.end(), 200))
		d.ctl.MinRecoveryEndTimeline, d.ctl.MinRecoveryEnd = next, d.end()
		// The walsender of a cascading standby reloads the configuration before it switches to the new timeline, and
		// confirms no WAL of that timeline earlier.
		for _, st := range s.senders {
			st.sync = s.master
		}
		w.note(s.n.index, "promoted: timeline %d begins at %s", next, d.end())
		s.lead(true)
	})
}

// checkpoint writes a checkpoint record. On a standby it performs a restartpoint instead.
func (s *server) checkpoint() {
	d := s.disk()
	if s.state == srvStandby && len(d.wal) > 0 {
		d.ctl.Timeline = d.wal[len(d.wal)-1].tl
	}
	if s.state != srvPrimary {
		return
	}
	d.append(s.w.newRecord(d.tl, d.end(), 120))
	d.ctl.Checkpoint, d.ctl.Timeline = d.end()-120, d.tl
	s.push()
}

// stopFast performs a fast shutdown: the backends exit, the shutdown checkpoint is written and sent to the connected
// standbys, and the postmaster exits.
func (s *server) stopFast() {
	w := s.w
	switch s.state {
	case srvStarting, srvStandby:
		s.hangUp()
		s.state = srvStopping
		s.later(w.between(10*time.Millisecond, 200*time.Millisecond), func() {
			s.disk().ctl.State = wal.ShutDownInRecovery
			s.finalRestartpoint()
			s.noteReplay()
			s.exit("stopped")
		})
	case srvPrimary:
		s.state = srvStopping
		w.note(s.n.index, "fast shutdown begins")
		s.later(w.between(0, 20*time.Millisecond), func() {
			s.setOpen(false)
			s.later(w.tail(5*time.Millisecond, w.cfg.ShutdownMax)+s.n.slowDisk(), func() {
				d := s.disk()
				d.append(w.newRecord(d.tl, d.end(), 120))
				d.ctl = wal.ControlData{
					SystemID: d.ctl.SystemID, State: wal.ShutDown, Checkpoint: d.end() - 120,
					Timeline: d.tl,
				}
				d.shut = d.end()
				w.note(s.n.index, "shutdown checkpoint ends at %s", d.end())
				s.push()
				s.drain(w.now + w.between(2*time.Second, 10*time.Second))
			})
		})
	}
}

// drain waits until the connected standbys have confirmed all WAL.
func (s *server) drain(limit time.Duration) {
	w := s.w
	for _, st := range s.senders {
		if !st.over() && st.acked < s.disk().end() && w.now < limit {
			s.later(10*time.Millisecond, func() { s.drain(limit) })
			return
		}
	}
	archiver := time.Duration(0)
	if !w.cfg.Instant {
		archiver = s.n.slowDisk()
	}
	s.later(w.tail(2*time.Millisecond, 2*time.Second)+archiver, func() { s.exit("shut down") })
}

// stopImmediate terminates all backends without a checkpoint.
func (s *server) stopImmediate() {
	if !s.running() {
		return
	}
	w := s.w
	s.state = srvStopping
	s.later(w.tail(time.Millisecond, 300*time.Millisecond), func() { s.exit("immediate shutdown") })
}

// killPostmaster sends SIGKILL to the postmaster only.
func (s *server) killPostmaster() {
	if !s.running() {
		return
	}
	w := s.w
	if !s.open {
		s.end("postmaster killed")
	} else {
		// Backends and walsenders keep running until they detect the postmaster's death.
		w.note(s.n.index, "server exits: postmaster killed")
		s.hangUp()
		s.state = srvOrphaned
		pid := s.pid
		w.after(w.between(500*time.Millisecond, 8*time.Second), func() {
			if s.pid == pid && s.state == srvOrphaned {
				s.end("orphaned backends exit")
				s.setOpen(false)
			}
		})
	}
	s.n.fencer.exited(s.pid)
}

// exit terminates all server processes.
func (s *server) exit(why string) {
	ran := s.running()
	s.end(why)
	s.setOpen(false)
	if ran {
		s.n.fencer.exited(s.pid)
	}
}

func (s *server) end(why string) {
	if s.state != srvDown {
		s.w.note(s.n.index, "server exits: %s", why)
	}
	s.hangUp()
	for _, st := range s.senders {
		st.close()
	}
	s.senders, s.waiters = nil, nil
	s.state = srvDown
	s.kill()
}

// freeze suspends the server's processes until thaw is called.
func (s *server) freeze() (thaw func()) {
	resume := s.proc.freeze()
	s.settle()
	return func() {
		resume()
		s.settle()
		s.ackReleased()
	}
}
