package model

// This file models the agent's operations on the server and its configuration files.

// follow sets the upstream of a running standby. A frozen server must never follow the leader that it voted against.
// Following another leader removes the freeze record.
func (w *world) follow(s *State, i int, to uint8) {
	m := &s.m[i]
	if m.server != serverStandby {
		return
	}
	if m.frz.recorded != 0 {
		if w.content(m.snap).leader.rev == m.frz.rev && w.cfg.Bug != BugUnfreezeOnRestart {
			s.broken = uint8(violFollowFrozen)
			return
		}
		m.frz = freeze{restoreOff: flag(w.cfg.Bug != BugRestoreEarly)}
	}
	m.up, m.recv = to, to
	if to != 0 {
		m.conn = to
	}
}

// freeze writes the freeze record and the frozen settings. The WAL receiver may run until proveFrozen.
func (w *world) freeze(s *State, i int, epoch uint8, rev revision) {
	m := &s.m[i]
	if m.frz.recorded != 0 && m.frz.rev == rev || m.server != serverStandby ||
		s.left[budLeaderEpochs] == 0 || !w.spend(s, budFreeze) {
		return
	}
	m.frz = freeze{recorded: 1, epoch: epoch, rev: rev, restoreOff: 1}
	m.up, m.voteSent = 0, 0
	if w.cfg.Bug == BugVoteBeforeStopped {
		m.frz.proven = 1
	}
}

// proveFrozen completes a freeze: the WAL receiver has exited, the startup process has read the empty setting, and all
// local WAL is replayed.
func (w *world) proveFrozen(s *State, i int) {
	m := &s.m[i]
	m.frz.proven, m.recv = 1, 0
}

func (w *world) thaw(s *State, i int) {
	if w.cfg.Bug == BugNeverThaw {
		return
	}
	m := &s.m[i]
	m.frz, m.voteSent = freeze{}, 0
}

// changeSync starts a change of synchronous_standby_names.
func (w *world) changeSync(s *State, i int, set setting) {
	m := &s.m[i]
	if m.server != serverPrimary || m.changing.phase != 0 {
		return
	}
	m.changing = changing{phase: 1, next: set, syncRev: w.content(m.snap).sync.seen(), writing: m.writing}
	for j := range w.n {
		if set.mask&(1<<j) != 0 {
			m.changing.dataIDs[j] = s.m[j].pub
		}
	}
}

// setSync writes the setting and reloads, unless the decision was based on an outdated sync key. Until the setting is
// verified as applied, a process may still use any earlier setting.
func (w *world) setSync(s *State, i int) bool {
	m := &s.m[i]
	set := m.changing.next
	late := m.changing.syncRev != w.content(m.snap).sync.seen() || m.changing.writing != m.writing
	if m.server != serverPrimary || late && w.cfg.Bug != BugSetWhileWriting && w.cfg.Bug != BugSettingsOverlap {
		m.changing = changing{}
		return true
	}
	m.changing.phase = 2
	if m.now == set {
		m.isApplied = 0
		return true
	}
	switch {
	case m.isApplied != 0 || m.before[0] == m.now && m.before[1] == m.now:
		m.before = [2]setting{m.now, m.now}
	case m.before[1] == m.before[0] || m.before[1] == m.now:
		m.before[1] = m.now
	default:
		w.truncated["pending settings"]++
		s.broken = outOfBounds
		return true
	}
	m.now, m.isApplied, m.barrier = set, 0, 0
	if w.cfg.Bug == BugWrittenIsApplied {
		before := m.before
		w.proveSync(s, i)
		m.before = before
	}
	return true
}

// proveSync verifies the setting: a canary commit has waited under it and every walsender has replied since, so no
// process uses an older setting. All WAL written so far precedes the barrier.
func (w *world) proveSync(s *State, i int) {
	m := &s.m[i]
	m.before = [2]setting{m.now, m.now}
	m.isApplied, m.barrier = 1, m.wal.n
	m.dataIDs, m.changing = m.changing.dataIDs, changing{}
}

// changeSteps advances a change of the setting, or abandons its verification for now.
func (x *expansion) changeSteps(i int) {
	w := x.w
	switch x.s.m[i].changing.phase {
	case 1:
		x.do(stSetSync, i, 0, func(s *State) bool { return w.setSync(s, i) })
	case 2:
		x.do(stProveSync, i, 0, func(s *State) bool {
			if s.m[i].server != serverPrimary {
				return false
			}
			w.proveSync(s, i)
			return true
		})
		x.do(stUnproven, i, 0, func(s *State) bool { s.m[i].changing = changing{}; return true })
	}
}

// startServer starts a server. Until replay completes, a standby reports an earlier timeline and position than it has.
func (w *world) startServer(s *State, i int, as serverState) {
	m := &s.m[i]
	m.server, m.clean, m.recv = as, 0, 0
	m.before = [2]setting{m.now, m.now}
	m.isApplied, m.barrier, m.dataIDs = 0, 0, [maxMembers]uint8{}
	if as == serverStandby {
		m.signal, m.lag, m.recv = 1, flag(w.sync() && !w.losesWAL()), m.up
		m.restarted = flag(w.losesWAL())
		if m.up != 0 {
			m.conn = m.up
		}
		return
	}
	m.signal, m.lag, m.conn, m.up = 0, 0, 0, 0
}

// kill terminates all processes of a server. Waiting clients get no response.
func (w *world) kill(s *State, i int) {
	m := &s.m[i]
	if m.server == serverPromoting {
		m.signal = flag(m.wal.e[m.wal.n-1].kind() != recPromoted+uint8(i)) // depends on whether the promotion completed
	}
	if m.server != serverStopping {
		m.clean = 0
	}
	m.server, m.recv = serverDown, 0
	w.endSessions(s, i)
}

func (w *world) endSessions(s *State, i int) {
	for c := range s.commits {
		if x := &s.commits[c]; x.state == commitWaits && int(x.origin) == i {
			x.state = commitGone
		}
	}
}

// shutDown performs the first half of a fast shutdown: it disconnects clients and writes the shutdown checkpoint.
func (w *world) shutDown(s *State, i int) {
	m := &s.m[i]
	switch m.server {
	case serverPrimary:
		w.endSessions(s, i)
		if !m.wal.append(mkRecord(m.wal.timeline(), recShutdown+uint8(i))) {
			w.truncated["log"]++
			s.broken = outOfBounds
			return
		}
		m.server, m.clean = serverStopping, 1
	case serverPromoting, serverOrphan:
		w.kill(s, i)
	case serverStandby:
		w.kill(s, i)
		m.clean = 1
	default: // already down or stopping
	}
}

// restore restores the next record from the archive, which has the WAL of every former primary. A record beyond the
// current leader's fork point belongs to an abandoned history.
func (w *world) restore(s *State, i int) bool {
	m := &s.m[i]
	for j := range w.n {
		o := &s.m[j]
		if j == i || o.server == serverStandby || o.wal.n <= m.wal.n || !m.wal.prefixOf(&o.wal) {
			continue
		}
		if !w.spend(s, budArchive) {
			return false
		}
		m.wal.append(o.wal.e[m.wal.n])
		if h := w.content(s.store).leader.name; h != 0 && int(m.up) == int(h) && m.wal.common(&s.m[h-1].wal) < m.wal.n &&
			m.wal.n > s.m[h-1].wal.end(m.wal.timeline()) {
			s.broken = uint8(violRestored)
		}
		return true
	}
	return false
}
