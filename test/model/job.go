package model

import (
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Phases of multi-step jobs.
const (
	phaseBegin uint8 = iota
	phaseStop
	phaseSent
	phaseUnknown
	phaseGone
	phaseFailed
)

// jobStep advances a member's job by one step and reports whether a step was possible.
func (w *world) jobStep(s *State, i int) bool {
	m := &s.m[i]
	switch m.job.kind {
	case jobNone:
		return false
	case jobStandby:
		w.jobStartStandby(s, i)
	case jobStart:
		if w.ensureArmed(s, i) && m.server == serverDown {
			m.frz, m.voteSent = freeze{}, 0
			w.startServer(s, i, serverPrimary)
		}
		m.job = job{}
	case jobPromote:
		w.jobPromote(s, i)
	case jobDemote:
		return w.jobDemote(s, i)
	case jobStop:
		return w.jobStop(s, i)
	case jobHandOver:
		return w.jobHandOver(s, i)
	case jobCompare:
		return w.jobCompare(s, i)
	case jobRewind, jobClone:
		return w.jobCopy(s, i)
	}
	return true
}

// cancelJob cancels a job. A command that the job has already sent to the server is not revoked.
func (w *world) cancelJob(s *State, i int) {
	m := &s.m[i]
	switch m.job.kind {
	case jobStandby, jobStart, jobCompare, jobRewind, jobClone:
		m.job = job{}
	case jobPromote:
		m.job = job{}
	case jobNone:
	default:
		m.job.cancel = 1
	}
}

func (w *world) ensureArmed(s *State, i int) bool {
	m := &s.m[i]
	if w.cfg.Bug == BugPromoteLate {
		return m.leaderLease.rev != 0
	}
	if m.leaderLease.rev == 0 || m.giving != 0 {
		return false
	}
	if m.tok.armed != 0 && m.tok.rev == m.leaderLease.rev {
		return m.tok.age < fenceDue
	}
	return w.arm(s, i)
}

func (w *world) jobStartStandby(s *State, i int) {
	m := &s.m[i]
	up := m.job.arg
	m.job = job{}
	if m.server != serverDown || m.wal.n == 0 {
		return
	}
	if m.frz.recorded != 0 && up != 0 {
		if w.content(m.snap).leader.rev == m.frz.rev {
			up = 0 // the server stays frozen regardless of the requested upstream
		} else {
			m.frz = freeze{restoreOff: 1}
		}
	}
	m.up = up
	w.startServer(s, i, serverStandby)
}

// jobPromote writes the setting and signals the server, which becomes writable in a separate step.
func (w *world) jobPromote(s *State, i int) {
	m := &s.m[i]
	set := m.job.set
	m.job = job{}
	if m.server != serverStandby || !w.ensureArmed(s, i) {
		return
	}
	if w.cfg.Bug == BugNoWaitAtPromotion {
		set = setting{}
	}
	m.now, m.before, m.isApplied, m.barrier, m.dataIDs = set, [2]setting{set, set}, 0, 0, [maxMembers]uint8{}
	m.frz, m.voteSent = freeze{}, 0
	m.server, m.up, m.recv = serverPromoting, 0, 0
	if s.left[budServerCrash] == 0 && s.left[budAgentKill] == 0 {
		w.finishPromotion(s, i) // no relevant event can intervene
	}
}

// finishPromotion ends recovery and starts the new timeline.
func (w *world) finishPromotion(s *State, i int) {
	m := &s.m[i]
	next := max(m.leaderLease.next, m.wal.timeline()+1)
	if w.cfg.Bug == BugDuplicateTimelines || m.leaderLease.rev == 0 {
		next = m.wal.timeline() + 1
	}
	if next > 7 || !m.wal.append(mkRecord(next, recPromoted+uint8(i))) {
		w.truncated["log"]++
		s.broken = outOfBounds
		return
	}
	m.server, m.signal, m.conn = serverPrimary, 0, 0
}

// jobDemote kills the server and drops the leader lease once no process remains.
func (w *world) jobDemote(s *State, i int) bool {
	m := &s.m[i]
	if m.server == serverPrimary && w.cfg.Bug == BugDownEarly {
		m.server = serverOrphan
	} else if m.leaderLease.rev != 0 && m.server == serverPrimary && w.cfg.Bug == BugDisarmEarly {
		w.drop(s, i)
		return true
	} else if m.server != serverDown {
		w.kill(s, i)
	}
	w.drop(s, i)
	m.job = job{}
	return true
}

func (w *world) jobStop(s *State, i int) bool {
	m := &s.m[i]
	switch {
	case m.job.phase == phaseBegin:
		w.shutDown(s, i)
		m.job.phase = phaseStop
	case m.server != serverDown:
		return false
	default:
		release := m.job.flag != 0
		m.job = job{}
		if release {
			w.startRelease(s, i)
		}
	}
	return true
}

// jobHandOver performs a switchover: it shuts the server down cleanly, waits until the candidate has all WAL, and
// attaches the key to the lease that the candidate offered.
func (w *world) jobHandOver(s *State, i int) bool {
	m := &s.m[i]
	c := int(m.job.arg) - 1
	switch m.job.phase {
	case phaseBegin:
		if !s.m[c].agentUp() || s.m[c].server != serverStandby {
			w.handOverFailed(s, i)
			return true
		}
		w.shutDown(s, i)
		m.job.phase, m.job.end = phaseStop, m.wal.n
	case phaseStop:
		has := s.m[c].server == serverStandby && s.m[c].wal.n >= m.job.end && m.wal.prefixOf(&s.m[c].wal)
		if !has && w.cfg.Bug != BugHandOverEarly {
			return false
		}
		if m.server != serverStopping && m.server != serverDown || m.leaderLease.rev == 0 {
			m.job.phase = phaseFailed
			return true
		}
		return w.giveKey(s, i, c)
	case phaseSent, phaseUnknown:
		return false
	case phaseGone, phaseFailed:
		if m.server != serverDown {
			w.kill(s, i)
			return true
		}
		if m.job.phase == phaseGone {
			w.drop(s, i)
			m.job = job{}
			return true
		}
		w.handOverFailed(s, i)
	}
	return true
}

func (w *world) handOverFailed(s *State, i int) {
	m := &s.m[i]
	m.handFail = m.job.forRev
	m.job = job{}
}

// giveKey sends the handover transaction.
func (w *world) giveKey(s *State, i, candidate int) bool {
	m := &s.m[i]
	var v election.View
	v.Self.Name, v.LeaderLease.Revision, v.Store.Cluster = nameOf(i), int64(m.leaderLease.rev), w.content(m.job.decided).cluster()
	offer, ok := v.Store.Cluster.Offer(nameOf(candidate))
	if !ok {
		m.job.phase = phaseFailed
		return true
	}
	end, act := lsnOf(m.job.end),
		election.HandOver{Candidate: offer.Name, OfferRevision: offer.ModRevision, Sync: w.syncOf(m.job.sync)}
	txn, _ := dcs.HandOverTo(&v, act, end, end, pgstate.Timeline(m.wal.timeline())) // fails only if the offer differs
	t := transaction{kind: txnHandOver, owner: i, name: "hand over", txn: txn}
	w.injectTxn(&t)
	free := -1
	for n := range m.req {
		if m.req[n].status != reqSent && m.req[n].status != reqDone && m.req[n].status != reqNot {
			free = n
		}
	}
	if free < 0 {
		return false
	}
	m.req[free] = request{txn: w.internTxn(t), status: reqSent}
	m.giving, m.gave, m.job.phase = 1, m.leaderLease.rev, phaseSent
	return true
}

// invalidate resolves a handover or release with an unknown outcome. It rewrites the key with the same lease so that
// the old request can no longer commit, or finds that the key has already changed.
func (w *world) invalidate(s *State, i int) {
	m := &s.m[i]
	c := w.content(s.store)
	kept := m.gave != 0 && c.leader.rev == m.gave
	if kept && w.cfg.Bug != BugUnknownFails {
		w.rewrite(s, i, m.gave)
	}
	m.giving, m.gave = 0, 0
	if w.cfg.Bug == BugTakesBack && !kept && m.job.kind == jobHandOver && s.leaseAlive(m.leaderLease.lease) {
		w.execute(s, dcs.Txn{Then: []dcs.Op{{
			Key: dcs.KeyLeader, Value: []byte(nameOf(i)),
			Lease: election.LeaseID(m.leaderLease.lease),
		}}})
		m.leaderLease.rev, m.job.phase = w.content(s.store).leader.rev, phaseFailed
		return
	}
	switch {
	case kept && m.job.kind == jobHandOver:
		m.job.phase = phaseFailed
	case kept:
		if m.leaderLease.rev != 0 {
			w.arm(s, i)
		}
	case m.job.kind == jobHandOver:
		m.job.phase = phaseGone
	default:
		w.drop(s, i)
	}
}

// jobCompare compares the member's history with that of the leader at the time of the decision.
func (w *world) jobCompare(s *State, i int) bool {
	m := &s.m[i]
	src := &s.m[m.job.arg-1]
	if src.frozen != 0 || !src.runs() {
		return false
	}
	same := m.wal.prefixOf(&src.wal)
	if (w.cfg.Bug == BugSameNumber || w.cfg.Bug == BugDuplicateTimelines) && m.wal.timeline() == src.wal.timeline() {
		same = true
	}
	m.div, m.divFor = uint8(election.DivergenceRewind), m.job.forRev
	if same {
		m.div = uint8(election.DivergenceNone)
	}
	m.job = job{}
	return true
}

// jobCopy performs a rewind or clone. Once the server is down, the store confirms the leader and the source is running,
// the data directory becomes a copy of the source with a new data ID.
func (w *world) jobCopy(s *State, i int) bool {
	m := &s.m[i]
	if m.server != serverDown {
		w.shutDown(s, i)
		return true
	}
	src := &s.m[m.job.arg-1]
	if w.content(s.store).leader.rev != m.job.forRev || m.leaderLease.rev != 0 {
		m.job = job{}
		return true
	}
	if src.server != serverPrimary || src.frozen != 0 {
		return false
	}
	if w.sync() && w.destroys(s, m, src) {
		s.broken = uint8(violDestroyed)
		return true
	}
	if w.sync() && w.cfg.Bug != BugCloneKeepsVote {
		// An active or in-flight vote for the old data directory must not count for the new one.
		w.execute(s, dcs.WithdrawVote(nameOf(i), int64(w.content(s.store).votes[i].rev), 0))
	}
	m.wal, m.clean, m.signal = src.wal, 0, 1
	if w.cfg.Bug != BugSameData {
		m.data++
	}
	m.conn, m.div, m.divFor = 0, uint8(election.DivergenceNone), m.job.forRev
	m.frz, m.voteSent = freeze{}, 0
	m.up = m.job.arg
	follow := m.job.kind == jobClone
	m.job = job{}
	if follow {
		w.startServer(s, i, serverStandby)
	}
	return true
}

// destroys reports whether cloning src would remove an acknowledged commit that src lacks.
func (w *world) destroys(s *State, m, src *member) bool {
	for c := range s.commits {
		if s.commits[c].state == commitAcked && m.wal.position(c) != 0 && src.wal.position(c) == 0 {
			return true
		}
	}
	return false
}

// syncOf returns the sync key with number n, or nil for zero.
func (w *world) syncOf(n uint8) *election.SyncState {
	if n == 0 {
		return nil
	}
	return &w.syncs[n-1]
}
