package sim

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Synchronous replication, the way PostgreSQL does it. Whether a commit waits at all is what the checkpointer has loaded; which standbys
// release it is what each walsender has loaded, at its own time (docs/safety.md, hole 13).

// waitersMost is how many sessions wait at a time; more do not begin a transaction.
const waitersMost = 6

// syncFiles is what the configuration says that pgha writes.
type syncFiles struct {
	setting election.SyncSetting
	gen     int // counts the versions
	// excluded are the standbys whose confirmations do not count yet (docs/safety.md, hazard 21).
	excluded []string
}

// writeSync changes the file. The server goes by it after a reload only.
func (n *node) writeSync(s election.SyncSetting) {
	if n.sync.setting.Equal(s) {
		return
	}
	n.sync.gen++
	n.sync.setting = s
	n.w.note(n.index, "synchronous_standby_names becomes %s", s)
}

// reload has every process of the server read the files, each when it comes to it.
func (s *server) reload() {
	if !s.running() {
		return
	}
	w := s.w
	s.master = s.n.sync
	s.later(w.tail(time.Millisecond, 2*time.Second), s.load)
	s.later(w.tail(time.Millisecond, 500*time.Millisecond), func() {
		s.follow(s.n.upstream) // what the files say by then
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

// load is the checkpointer: it says whether commits wait. When they need not any more, those that do are let go.
func (s *server) load() {
	if s.sync.gen == s.master.gen {
		return
	}
	s.sync = s.master
	s.w.checks.crossing(s.n)
	if s.sync.setting.Wait == 0 {
		s.letGo(s.disk().end())
	}
}

// proven says that every process of the server goes by the files.
func (s *server) proven() bool {
	return s.sync.gen == s.n.sync.gen && !slices.ContainsFunc(s.senders, func(st *stream) bool { return !st.over() && st.sync.gen != s.n.sync.gen })
}

// release is what a walsender does with a reply: it computes, by the setting that it has loaded itself,
// how far the commits are confirmed, if its own standby counts at all.
func (s *server) release(st *stream) {
	set := st.sync.setting
	if s.state == srvStandby || st.behind || set.Wait == 0 || !slices.Contains(set.Names, st.to.n.name) {
		return
	}
	var at []election.LSN
	for _, name := range set.Names {
		if slices.Contains(st.sync.excluded, name) {
			continue
		}
		best := election.LSN(0)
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
		s.letGo(at[len(at)-set.Wait])
		return
	}
	s.letGo(slices.Min(at[:set.Wait]))
}

// letGo releases the commits up to a position.
func (s *server) letGo(lsn election.LSN) {
	s.released = max(s.released, lsn)
	s.answer()
}

// answer lets the released backends tell their clients, if they run.
func (s *server) answer() {
	for s.canAck() && len(s.waiters) > 0 && s.waiters[0].end <= s.released {
		s.w.checks.acked(s.n, s.waiters[0])
		s.waiters = s.waiters[1:]
	}
}

// commit is one client's transaction. It is acknowledged at once, or waits for its standbys.
func (s *server) commit() {
	if !s.canAck() || len(s.waiters) >= waitersMost {
		return
	}
	w, d := s.w, s.disk()
	r := w.newRecord(d.tl, d.end(), election.LSN(80+w.rng.IntN(4000)))
	d.append(r)
	if s.sync.setting.Wait > 0 {
		s.waiters = append(s.waiters, r)
	} else {
		w.checks.acked(s.n, r)
	}
	s.push()
}

// over says that the primary's end of a stream is closed.
func (st *stream) over() bool { return st.ended || st.from.pid != st.fromPid }

// reply is what the standby says it has made durable.
func (st *stream) reply() {
	n, lsn := st.to.n, st.to.disk().end()
	n.disk.told = max(n.disk.told, lsn)
	st.from.w.checks.replied(n, st.from.n)
	st.send(func() {
		st.acked = max(st.acked, lsn)
		st.from.release(st)
	})
}

// send brings something to the primary's end, in the order in which it was sent: what was sent before
// the standby hung up still arrives, late perhaps.
func (st *stream) send(take func()) {
	w := st.from.w
	st.wire = max(st.wire, w.now+w.net.delay(st.to.n.index, st.from.n.index))
	st.carry(st.wire-w.now, w.cfg.WalTimeout, take)
}

func (st *stream) carry(d, patience time.Duration, take func()) {
	const again = 300 * time.Millisecond
	w := st.from.w
	w.after(d, func() {
		switch {
		case st.over() || !st.from.n.power:
		case st.from.halted():
			st.carry(again, patience, take)
		case w.net.open(st.to.n.index, st.from.n.index):
			take()
		case patience <= 0:
			st.ended = true
			w.after(w.cfg.WalTimeout, st.close) // the standby hears nothing more
		default:
			st.wire = max(st.wire, w.now+again)
			st.carry(st.wire-w.now, patience-again, take)
		}
	})
}
