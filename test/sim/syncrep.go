package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file models PostgreSQL's synchronous replication. The checkpointer's setting determines whether a commit waits.
// Each walsender reloads independently, and its setting determines which standbys release the commit
// (docs/development/proofs.md, hazard 13).

// maxWaiters limits the number of sessions that wait for confirmation. Further sessions start no transaction.
const maxWaiters = 6

// syncFiles is the synchronous replication configuration that pgha writes.
type syncFiles struct {
	setting pgstate.SyncSetting
	gen     int // version of the files
	// excluded are the standbys whose confirmations do not count yet (docs/development/proofs.md, hazard 21).
	excluded []string
}

// writeSync changes the file. The change takes effect after a reload.
func (n *node) writeSync(s pgstate.SyncSetting) {
	if n.sync.setting.Equal(s) {
		return
	}
	n.sync.gen++
	n.sync.setting = s
	n.w.note(n.index, "synchronous_standby_names becomes %s", s)
}

// reload makes each server process read the files after an independent delay.
func (s *server) reload() {
	if !s.running() {
		return
	}
	w := s.w
	s.master = s.n.sync
	s.later(w.tail(time.Millisecond, 2*time.Second), s.load)
	s.later(w.tail(time.Millisecond, 500*time.Millisecond), func() {
		s.follow(s.n.upstream) // use the files' content at that time
		s.catchUpReplay()
	})
	for _, st := range s.senders {
		s.later(w.tail(time.Millisecond, 2*time.Second), func() {
			st.sync = s.master
			w.checks.crossing(s.n)
			s.release(st)
		})
	}
}

// load applies the setting in the checkpointer, which determines whether commits wait. An empty setting releases all
// waiting commits.
func (s *server) load() {
	if s.sync.gen == s.master.gen {
		return
	}
	s.sync = s.master
	s.w.checks.crossing(s.n)
	if s.sync.setting.Wait == 0 {
		s.releaseUpTo(s.disk().end())
	}
}

// proven reports whether every server process has loaded the current files.
func (s *server) proven() bool {
	return s.sync.gen == s.n.sync.gen && !slices.ContainsFunc(s.senders, func(st *stream) bool {
		return !st.over() && st.sync.gen != s.n.sync.gen
	})
}

// release processes a standby's reply in its walsender. If the standby is listed in the setting that this walsender has
// loaded, it computes the confirmed position from that setting.
func (s *server) release(st *stream) {
	set := st.sync.setting
	if s.state == srvStandby || st.behind || set.Wait == 0 || !slices.Contains(set.Names, st.to.n.name) {
		return
	}
	var at []pgstate.LSN
	for _, name := range set.Names {
		if slices.Contains(st.sync.excluded, name) {
			continue
		}
		best := pgstate.LSN(0)
		found := false
		for _, o := range s.senders {
			if !o.over() && !o.behind && o.to.n.name == name {
				best, found = max(best, o.acked), true
			}
		}
		if found {
			at = append(at, best)
		}
	}
	if len(at) < set.Wait {
		return
	}
	if set.Any {
		slices.Sort(at)
		s.releaseUpTo(at[len(at)-set.Wait])
		return
	}
	s.releaseUpTo(slices.Min(at[:set.Wait]))
}

// releaseUpTo releases the commits up to lsn.
func (s *server) releaseUpTo(lsn pgstate.LSN) {
	s.released = max(s.released, lsn)
	s.ackReleased()
}

// ackReleased acknowledges released commits to their clients, unless the backends are suspended.
func (s *server) ackReleased() {
	for s.canAck() && len(s.waiters) > 0 && s.waiters[0].end <= s.released {
		s.w.checks.acked(s.n, s.waiters[0])
		s.waiters = s.waiters[1:]
	}
}

// commit runs one client transaction, which is acknowledged immediately or waits for standbys.
func (s *server) commit() {
	if !s.canAck() || len(s.waiters) >= maxWaiters {
		return
	}
	w, d := s.w, s.disk()
	r := w.newRecord(d.tl, d.end(), pgstate.LSN(80+w.rng.IntN(4000)))
	d.append(r)
	if s.sync.setting.Wait > 0 {
		s.waiters = append(s.waiters, r)
	} else {
		w.checks.unprotected(s.n)
		w.checks.acked(s.n, r)
	}
	s.push()
}

// over reports whether the primary's end of the stream is closed.
func (st *stream) over() bool { return st.ended || st.from.pid != st.fromPid }

// reply reports the standby's flush position to its upstream.
func (st *stream) reply() {
	n, lsn := st.to.n, st.to.disk().end()
	n.disk.confirmed = max(n.disk.confirmed, lsn)
	st.from.w.checks.replied(n, st.from.n)
	st.send(func() {
		st.acked = max(st.acked, lsn)
		st.from.release(st)
	})
}

// send delivers a message to the primary, in order. A message sent before the standby disconnected still arrives,
// possibly late.
func (st *stream) send(take func()) {
	w := st.from.w
	st.lastArrival = max(st.lastArrival, w.now+w.net.delay(st.to.n.index, st.from.n.index))
	st.carry(st.lastArrival-w.now, w.cfg.WalTimeout, take)
}

func (st *stream) carry(d, timeout time.Duration, take func()) {
	const again = 300 * time.Millisecond
	w := st.from.w
	w.after(d, func() {
		switch {
		case st.over() || !st.from.n.power:
		case st.from.halted():
			st.carry(again, timeout, take)
		case w.net.open(st.to.n.index, st.from.n.index) && st.from.n.health.cutPort == 0:
			take()
		case timeout <= 0:
			st.ended = true
			w.after(w.cfg.WalTimeout, st.close) // the standby times out as well
		default:
			st.lastArrival = max(st.lastArrival, w.now+again)
			st.carry(st.lastArrival-w.now, timeout-again, take)
		}
	})
}
