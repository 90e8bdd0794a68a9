package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// follow changes the upstream of a running standby, as a reload does.
func (s *server) follow(upstream string) {
	if s.upstream == upstream {
		return
	}
	s.upstream = upstream
	s.hangUp()
	s.dial(20 * time.Millisecond)
}

// hangUp disconnects the WAL receiver.
func (s *server) hangUp() {
	if s.stream != nil {
		s.stream.close()
	}
}

// close ends a stream. The receiver reconnects if it is still a standby.
func (st *stream) close() {
	if st.closed {
		return
	}
	st.closed = true
	st.send(func() { st.ended = true })
	if st.to.stream == st {
		if st.to.stream, st.to.restoringSince = nil, 0; st.to.w.archiveHangs > 0 {
			st.to.restoringSince = st.to.n.now()
		}
		st.to.dial(st.to.w.between(20*time.Millisecond, time.Second))
	}
}

// dial retries connecting to the upstream for as long as this postmaster is a standby.
func (s *server) dial(d time.Duration) {
	if s.state != srvStandby {
		return
	}
	s.dials++
	turn := s.dials
	s.later(d, func() {
		if s.state != srvStandby || turn != s.dials || s.promoting || s.stream != nil {
			return
		}
		if s.upstream == "" || s.replaced || s.restoring() || !s.connect() {
			s.dial(s.w.between(200*time.Millisecond, time.Second))
		}
	})
}

// connect starts streaming if PostgreSQL would allow it.
func (s *server) connect() bool {
	w := s.w
	n := w.node(s.upstream)
	if !s.n.reads(n) || !streamable(s.disk(), &n.disk) || w.removed(s.disk(), &n.disk) ||
		w.now < s.n.mutedUntil || n.withholdsWAL && !w.bug(BugServesUncheckedWAL) && !w.bug(BugLingeringStream) {
		return false
	}
	up := &n.pg
	s.n.withholdsWAL = false // it now follows an upstream
	up.served++
	st := &stream{
		from: up, to: s, number: up.served, fromPid: up.pid, toPid: s.pid, sync: up.master,
		behind: w.cfg.CatchUp > 0 && !w.cfg.Instant,
	}
	s.stream, s.received = st, true
	up.senders = append(up.senders, st)
	w.note(s.n.index, "streams from %s at timeline %d, %s", n.name, s.disk().tl, s.disk().end())
	w.checks.sameHistory(s.n, n)
	st.reply()
	st.push()
	return true
}

// push sends new WAL to all standbys.
func (s *server) push() {
	s.senders = slices.DeleteFunc(s.senders, (*stream).over)
	for _, st := range s.senders {
		st.push()
	}
}

// push schedules the next delivery of a stream.
func (st *stream) push() {
	if st.busy || st.closed {
		return
	}
	st.busy = true
	w := st.from.w
	d := w.net.delay(st.from.n.index, st.to.n.index) + w.tail(0, w.cfg.ReplicationLag)
	w.after(d, st.deliver)
}

// valid reports whether the postmasters at both ends of the stream are still running.
func (st *stream) valid() bool {
	return !st.closed && st.from.pid == st.fromPid && st.to.pid == st.toPid && st.from.state != srvDown &&
		st.from.state != srvStarting &&
		st.to.state == srvStandby && st.to.n.power && st.from.n.power
}

// blocked reports whether the stream passes no messages.
func (st *stream) blocked() bool {
	cut := !st.from.w.net.both(st.from.n.index, st.to.n.index) || st.from.n.health.cutPort > 0
	return cut || st.from.halted() || st.to.halted()
}

func (st *stream) deliver() {
	st.busy = false
	if !st.valid() {
		st.close()
		return
	}
	w := st.from.w
	if st.blocked() {
		const again = 400 * time.Millisecond
		if st.stuck += again; st.stuck > w.cfg.WalTimeout {
			w.note(st.to.n.index, "stream from %s breaks", st.from.n.name)
			st.close()
			st.ended = true
			return
		}
		st.busy = true
		w.after(again, st.deliver)
		return
	}
	st.stuck = 0
	to, from := st.to.disk(), st.from.disk()
	if !w.checks.sameHistory(st.to.n, st.from.n) {
		st.close()
		return
	}
	n, end := len(to.wal), len(from.wal)
	if st.behind {
		end = min(end, n+w.cfg.CatchUp)
		st.behind, st.busy = end < len(from.wal), end < len(from.wal)
		if st.busy {
			w.after(w.between(20*time.Millisecond, 100*time.Millisecond), st.deliver)
		} else if n == end {
			st.reply() // confirmations count from now on
		}
	}
	if n < end {
		last := from.wal[end-1]
		w.checks.cascaded(st.to.n, st.from.n, last)
		if st.from.n.withholdsWAL && !w.bug(BugLingeringStream) {
			st.to.n.uncheckedWAL = last
		}
		to.wal = append(to.wal, from.wal[n:end]...)
		if to.tl != last.tl {
			i := slices.IndexFunc(from.hist, func(h pgstate.HistoryEntry) bool { return h.Timeline == last.tl })
			if i < 0 {
				i = len(from.hist)
			}
			to.tl, to.hist = last.tl, from.hist[:i]
			st.to.n.learn(last.tl)
		}
		if !st.to.settingsTooLow && w.now >= st.to.lagsUntil {
			st.to.replayed = to.end()
			st.to.noteReplay()
		}
		st.to.push()
		st.reply()
	}
}

// receivedLSN returns the position that a standby reports: the receive LSN if a WAL receiver has run since the start,
// and otherwise the replay LSN.
func (s *server) receivedLSN() pgstate.LSN {
	if s.received {
		return s.disk().end()
	}
	return s.replayed
}
