package sim

import (
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// serverState is where a server is in its life.
type serverState uint8

const (
	srvDown     serverState = iota
	srvStarting             // recovering, no connections
	srvStandby
	srvPrimary
	srvStopping // told to stop; how far it is, is in the fields
	srvOrphaned // the postmaster is dead, its backends are not
)

// server is one PostgreSQL server: processes, not data.
type server struct {
	proc
	state       serverState
	failed      int              // how many starts in a row failed by chance
	since       time.Duration    // when it was started
	open        bool             // there are backends that can acknowledge a commit
	local       bool             // it listens to nobody outside (bootstrap)
	asked       bool             // promotion was requested
	replayed    election.LSN     // how far a standby has replayed
	outgrown    bool             // its replay is paused: the primary has a larger setting
	received    bool             // a walreceiver ran in this life
	asksArchive election.Instant // when its stream ended while the archive hung; zero: it did not
	upstream    string
	stream      *stream
	dials       int
	senders     []*stream // the streams to standbys, in the order in which they came
	served      int       // counts them
	// What the postmaster and the checkpointer have loaded.
	master, sync syncFiles
	waiters      []record     // commits that have not been acknowledged yet
	released     election.LSN // up to there their backends may answer the clients
	// leader epoch is the epoch in which this server was made writable.
	leaderEpoch uint64
	began       record // the end of its log when it became a primary
}

// stream is a replication connection.
type stream struct {
	from, to *server
	number   int // of its walsender
	fromPid  int
	toPid    int
	acked    election.LSN // as the primary knows
	busy     bool
	behind   bool // it has not had all the log yet, and confirms nothing before (PostgreSQL's state "catchup")
	stuck    time.Duration
	// closed at the standby's end, ended at the primary's: its walsender is gone.
	closed, ended bool
	wire          time.Duration // when the last thing sent to the primary arrives
	sync          syncFiles     // what the walsender has loaded
}

func (s *server) disk() *disk { return &s.n.disk }

// running says that there is a postmaster.
func (s *server) running() bool { return s.state != srvDown && s.state != srvOrphaned }

// canAck says whether a client's commit could be acknowledged at this very moment.
func (s *server) canAck() bool { return s.open && !s.local && !s.halted() && s.n.power }

// settle tells the checks that writability may have changed.
func (s *server) settle() { s.w.checks.writable(s.n) }

// setOpen lets backends acknowledge, or no longer.
func (s *server) setOpen(open bool) {
	if s.open == open {
		return
	}
	s.open = open
	if open {
		s.client()
	} else {
		s.waiters = nil // whoever waits is cut off without an answer
	}
	s.settle()
}

// client commits as long as this life of the server takes commits.
func (s *server) client() {
	w, pid := s.w, s.pid
	w.after(w.between(w.cfg.CommitEvery/2, w.cfg.CommitEvery*3/2), func() {
		if s.pid == pid && s.open {
			s.commit()
			s.client()
		}
	})
}

// later runs a step of the server's own life, unless that life is over by then.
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

// mostFailures is how often in a row a start fails by chance: the pause after it doubles each time, and bad luck alone
// would outlast every bound.
const mostFailures = 5

// start makes a postmaster. What it becomes is decided by what lies on disk.
func (s *server) start(upstream string, local bool) {
	w, d := s.w, s.disk()
	s.begin()
	s.since = w.now
	w.note(s.n.index, "postmaster %d starts (standby %t, timeline %d, %s)", s.pid, d.signal, d.tl, d.end())
	s.state, s.asked, s.local, s.received, s.outgrown = srvStarting, false, local, false, false
	s.master, s.sync, s.waiters, s.released = s.n.sync, s.n.sync, nil, 0
	s.upstream, s.asksArchive = upstream, 0
	s.replayed = d.ctl.Checkpoint
	took := w.between(50*time.Millisecond, 400*time.Millisecond)
	if d.ctl.State == wal.InProduction && !d.signal {
		took += w.tail(0, w.cfg.RecoveryMax)
	}
	took += s.n.slowDisk()
	if w.cfg.StartFails > 0 && w.chance(w.cfg.StartFails) && !w.healed && s.failed < mostFailures {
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

// lead lets a server write.
func (s *server) lead(promoted bool) {
	d := s.disk()
	d.ctl.State, d.signal = wal.InProduction, false
	s.state, s.replayed = srvPrimary, d.end()
	s.w.checks.primary(s.n, promoted)
	s.setOpen(true)
}

// overflow ends a server whose disk is full at the moment at which it needs another piece of log.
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

// catchUpReplay replays what lies in the local log, in steps.
func (s *server) catchUpReplay() {
	d := s.disk()
	if s.state != srvStandby || s.replayed >= d.end() {
		return
	}
	s.later(s.w.tail(5*time.Millisecond, 2*time.Second), func() {
		if s.state == srvStandby {
			s.replayed = s.disk().end()
			s.noteReplay()
		}
	})
}

func (s *server) noteReplay() {
	d := s.disk()
	d.ctl.MinRecoveryEndTimeline, d.ctl.MinRecoveryEnd = d.tl, s.replayed
}

// promote ends recovery: everything in the local log is replayed first, then a new timeline begins. Numbers below the one that the leader
// epoch reserved may have been used by others: their history files were put here so that PostgreSQL passes them over.
func (s *server) promote() {
	if s.state != srvStandby || s.asked || s.goOn() {
		return
	}
	s.asked = true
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
		// The walsender of a standby that streams already loads the files before it begins the new timeline,
		// and confirms nothing of that before.
		for _, st := range s.senders {
			st.sync = s.master
		}
		w.note(s.n.index, "promoted: timeline %d begins at %s", next, d.end())
		s.lead(true)
	})
}

// checkpoint writes a checkpoint record. That of a standby rests on one that it has received.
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

// stopFast shuts down cleanly: backends go first, then the shutdown checkpoint is written and sent
// to the standbys that are connected, then the postmaster exits.
func (s *server) stopFast() {
	w := s.w
	switch s.state {
	case srvStarting, srvStandby:
		s.hangUp()
		s.state = srvStopping
		s.later(w.between(10*time.Millisecond, 200*time.Millisecond), func() {
			s.disk().ctl.State = wal.ShutDownInRecovery
			s.noteReplay()
			s.exit("stopped")
		})
	case srvPrimary:
		s.state = srvStopping
		w.note(s.n.index, "fast shutdown begins")
		s.later(w.between(0, 20*time.Millisecond), func() {
			s.setOpen(false)
			s.later(w.tail(5*time.Millisecond, 3*time.Second)+s.n.slowDisk(), func() {
				d := s.disk()
				d.append(w.newRecord(d.tl, d.end(), 120))
				d.ctl = wal.ControlData{SystemID: d.ctl.SystemID, State: wal.ShutDown, Checkpoint: d.end() - 120, Timeline: d.tl}
				d.shut = d.end()
				w.note(s.n.index, "shutdown checkpoint ends at %s", d.end())
				s.push()
				s.drain(w.now + w.between(2*time.Second, 10*time.Second))
			})
		})
	}
}

// drain waits until the connected standbys have everything.
func (s *server) drain(limit time.Duration) {
	w := s.w
	for _, st := range s.senders {
		if !st.over() && st.acked < s.disk().end() && w.now < limit {
			s.later(10*time.Millisecond, func() { s.drain(limit) })
			return
		}
	}
	archiver := time.Duration(0)
	if !w.cfg.Brisk {
		archiver = s.n.slowDisk()
	}
	s.later(w.tail(2*time.Millisecond, 2*time.Second)+archiver, func() { s.exit("shut down") })
}

// stopImmediate ends all backends without a checkpoint.
func (s *server) stopImmediate() {
	if !s.running() {
		return
	}
	w := s.w
	s.state = srvStopping
	s.later(w.tail(time.Millisecond, 300*time.Millisecond), func() { s.exit("stopped at once") })
}

// killPostmaster is kill -9 of the postmaster alone: backends live on until they notice.
func (s *server) killPostmaster() {
	if !s.running() {
		return
	}
	w := s.w
	if !s.open {
		s.end("postmaster killed")
	} else {
		// Backends and walsenders go on until they notice.
		w.note(s.n.index, "server ends: postmaster killed")
		s.hangUp()
		s.state = srvOrphaned
		pid := s.pid
		w.after(w.between(500*time.Millisecond, 8*time.Second), func() {
			if s.pid == pid && s.state == srvOrphaned {
				s.end("orphans notice")
				s.setOpen(false)
			}
		})
	}
	s.n.fencer.exited(s.pid)
}

// exit leaves no process.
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
		s.w.note(s.n.index, "server ends: %s", why)
	}
	s.hangUp()
	for _, st := range s.senders {
		st.close()
	}
	s.senders, s.waiters = nil, nil
	s.state = srvDown
	s.kill()
}

// freeze stops the processes of the server until the result is called.
func (s *server) freeze() (thaw func()) {
	goOn := s.proc.freeze()
	s.settle()
	return func() {
		goOn()
		s.settle()
		s.answer()
	}
}
