package server

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// stallEvidence is the part of postgres.StallProbe that a stallDetector reads.
type stallEvidence interface {
	Session(ctx context.Context, try bool) postgres.SessionEvidence
	Schedule(pid int) proc.Schedule
	Children(postmaster int) []int
	Disks(postmaster int) (data, wal string)
	KeepTestingDisks() (completed int)
}

// stallSigns is what the agent's other work has found out about the primary.
type stallSigns struct {
	now        election.Instant
	postmaster int
	// down is set if the leader's server must be started or stopped, and has no postmaster.
	down bool
	// path is the result of the status query at pathAt. silentFor is how long the current one has had no response.
	path      *postgres.CommitPath
	pathAt    election.Instant
	silentFor time.Duration
	// sessionTimedOut is set if the last test session has timed out.
	sessionTimedOut bool
}

const (
	// stallCheckInterval is the time between two checks while a stall is suspected.
	stallCheckInterval = 500 * time.Millisecond
	// maxCheckGap is the most that one check adds to a stall. During a longer gap the agent did not run, so the whole host
	// or container may have been suspended.
	maxCheckGap = 2 * time.Second
)

// stallDetector judges a primary by progress, not by latency. There is a stall if commits are waiting or a session cannot
// be opened, a process on their path has not run at all, and the disk for which it waits has completed nothing. Overload,
// a slow disk and a long checkpoint keep some of that moving. Waits for the locks of SQL are not on the path.
type stallDetector struct {
	evidence stallEvidence

	postmaster int
	checkedAt  election.Instant
	// sessionAt is a time shortly before the last session was completed.
	sessionAt election.Instant
	// path is the latest known state, that of pathAt. A query without a result is not progress, and does not replace it.
	path   *postgres.CommitPath
	pathAt election.Instant
	// clock is the time for which the server has been checked. The other times are readings of it.
	clock     time.Duration
	flush     unchanged[election.LSN]
	data, wal unchanged[string]
	sessions  unchanged[int]
	diskTests unchanged[int]
	processes map[int]unchanged[int64]
}

// unchanged is a value, and the time since which it has been the same.
type unchanged[T comparable] struct {
	value T
	since time.Duration
}

// update records a reading, and returns the time of the last change.
func (u *unchanged[T]) update(value T, now time.Duration) time.Duration {
	if u.since == 0 || value != u.value {
		u.value, u.since = value, now
	}
	return u.since
}

// check returns the current stall. suspect is true if the next check should follow after stallCheckInterval.
func (d *stallDetector) check(ctx context.Context, s stallSigns) (stall election.Stall, suspect bool) {
	if s.postmaster != d.postmaster {
		*d = stallDetector{evidence: d.evidence, postmaster: s.postmaster, checkedAt: s.now - 1}
		d.evidence.Disks(s.postmaster) // finds the devices while they work
	}
	previous, before := d.checkedAt, d.processes
	d.clock, d.checkedAt, d.processes = d.clock+min(s.now-previous, maxCheckGap), s.now, nil
	if s.down {
		return d.stall(d.ownWrites(), s.now), true
	}
	silent := s.silentFor >= stallCheckInterval
	session := d.evidence.Session(ctx, silent || s.sessionTimedOut || d.halted(s.path))
	if session.Completed != d.sessions.value {
		d.sessionAt = previous
	}
	if !session.Pending {
		d.sessions.since = 0
	}
	opened := d.sessions.update(session.Completed, d.clock)
	if silent { // a checkpoint that is slow to write pg_control blocks the status query, but not commits
		s.path, s.pathAt = session.Path, d.sessionAt
	}
	if s.path != nil {
		d.path, d.pathAt = s.path, s.pathAt
	}
	stall = d.stall(d.commits(before, d.path), d.pathAt) // a backend may be idle since the query
	if session.Pending {
		other := d.stall(d.newSessions(before, opened, session.Accepted), s.now)
		if stall.Kind == election.StallNone || other.CheckedAt-other.Since > stall.CheckedAt-stall.Since {
			stall = other
		}
	}
	return stall, session.Pending || stall.Kind != election.StallNone
}

// halted reports whether the postmaster or its newest child is stopped or waits for a disk. A client that cannot log in is not
// in pg_stat_activity, but has the newest child. That is not checked while WAL is being flushed.
func (d *stallDetector) halted(path *postgres.CommitPath) bool {
	if d.evidence.Schedule(d.postmaster).Halted() {
		return true
	}
	if path != nil && path.Flush != d.flush.value {
		return false
	}
	children := d.evidence.Children(d.postmaster)
	return len(children) > 0 && d.evidence.Schedule(children[len(children)-1]).Halted()
}

// symptom is a Stall whose Since is a reading of stallDetector.clock.
type symptom election.Stall

// stall converts a symptom that is known to have lasted until the given time.
func (d *stallDetector) stall(s symptom, until election.Instant) election.Stall {
	if s.Kind != election.StallNone {
		s.Since, s.CheckedAt = d.checkedAt-(d.clock-s.Since), until
	}
	return election.Stall(s)
}

// commits looks for backends that are blocked while no WAL is flushed.
func (d *stallDetector) commits(before map[int]unchanged[int64], path *postgres.CommitPath) symptom {
	if path == nil {
		return symptom{}
	}
	flushed := d.flush.update(path.Flush, d.clock)
	ran, _, blocked := d.longestBlocked(before, path.Blocked, func(proc.Schedule) bool { return true })
	if !blocked {
		return symptom{}
	}
	if !path.IO {
		return symptom{Kind: election.StallProcess, Since: max(flushed, ran), Detail: "sessions are waiting for a hung process"}
	}
	data, wal := d.diskProgress()
	if path.WAL {
		return symptom{Kind: election.StallDisk, Since: max(flushed, ran, wal), Detail: "commits are waiting for the WAL's disk"}
	}
	return symptom{Kind: election.StallDisk, Since: max(flushed, ran, data), Detail: "sessions are waiting for the data's disk"}
}

// newSessions looks for the process that has kept a session from being opened since the given time. accepted is true if
// the postmaster has responded.
func (d *stallDetector) newSessions(before map[int]unchanged[int64], opened time.Duration, accepted bool) symptom {
	// A connection wakes a postmaster that works. A backend that sleeps may only be waiting for a lock on a catalog.
	pids, counts := []int{d.postmaster}, func(proc.Schedule) bool { return true }
	if accepted {
		pids, counts = append(pids, d.evidence.Children(d.postmaster)...), proc.Schedule.Halted
	}
	ran, state, blocked := d.longestBlocked(before, pids, counts)
	switch {
	case !blocked:
		return symptom{}
	case state == 'D':
		data, wal := d.diskProgress()
		return symptom{Kind: election.StallDisk, Since: max(opened, ran, data, wal), Detail: "new sessions are waiting for a disk"}
	case accepted:
		return symptom{Kind: election.StallProcess, Since: max(opened, ran), Detail: "new sessions are waiting for a hung process"}
	}
	return symptom{Kind: election.StallProcess, Since: max(opened, ran), Detail: "the postmaster hangs and accepts no connections"}
}

// ownWrites looks for a disk that keeps the agent from restarting the server, or from noticing that it is down.
func (d *stallDetector) ownWrites() symptom {
	tested := d.diskTests.update(d.evidence.KeepTestingDisks(), d.clock)
	data, wal := d.diskProgress()
	return symptom{Kind: election.StallDisk, Since: max(tested, data, wal), Detail: "the restart is waiting for a disk"}
}

// longestBlocked returns since when one of the processes that count has not run, and its state. A process that only waits
// for a CPU is not blocked.
func (d *stallDetector) longestBlocked(
	before map[int]unchanged[int64], pids []int, counts func(proc.Schedule) bool,
) (since time.Duration, state byte, blocked bool) {
	for _, pid := range pids {
		s := d.evidence.Schedule(pid)
		if s.State == 0 || s.State == 'R' || !counts(s) {
			continue
		}
		p := before[pid]
		if ran := p.update(s.Switches, d.clock); !blocked || ran < since {
			since, state, blocked = ran, s.State, true
		}
		if d.processes == nil {
			d.processes = map[int]unchanged[int64]{}
		}
		d.processes[pid] = p
	}
	return since, state, blocked
}

// diskProgress returns when the two devices last completed a request.
func (d *stallDetector) diskProgress() (data, wal time.Duration) {
	dataRequests, walRequests := d.evidence.Disks(d.postmaster)
	return d.data.update(dataRequests, d.clock), d.wal.update(walRequests, d.clock)
}
