package election

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section handles a primary that runs but on which clients cannot commit, because a disk or a process makes no
// progress (docs/development/proofs.md, hazard 26).

// StallKind says what has stopped making progress.
type StallKind uint8

// Kinds of stall.
const (
	StallNone    StallKind = iota
	StallDisk              // a process waits for a disk that completes no writes
	StallProcess           // a process neither runs nor waits for a disk, so it can be killed and restarted
)

// Stall describes a primary on which commits are waiting or sessions cannot be opened, while nothing on their path
// advances. The zero value means that no stall is known.
type Stall struct {
	Kind StallKind
	// Since is the time of the last progress, and CheckedAt the time of the last check that found none. Only the period
	// between them counts, so that a check that is itself delayed never causes a failover.
	Since, CheckedAt Instant
	// Idle is the last part of that period in which no process of the server kept running, or waiting for a CPU, a disk
	// or memory. The server then waits for nothing that could be slow.
	Idle time.Duration
	// Detail describes the symptom, such as "commits are waiting for a disk".
	Detail string
	// Session describes a session that has waited for a lock in shared memory for StallNotice, or is empty. That alone
	// is no stall, because other sessions may commit.
	Session string
}

// StallNotice is how long a stall lasts before the leader reports it, and disks are tested. It is also how long a
// test is valid, and how long the stall must outlast the first one.
const StallNotice = 5 * time.Second

// Noticed reports whether the stall has lasted for StallNotice.
func (s Stall) Noticed() bool { return s.lasted(StallNotice) }

// NeedsDiskTests reports whether the leader must test its own disks, for which a process can also wait indirectly.
func (s Stall) NeedsDiskTests() bool {
	return s.Kind == StallProcess && (s.Noticed() || s.Idle >= stallSuspicion)
}

func (s Stall) lasted(d time.Duration) bool { return s.Kind != StallNone && s.CheckedAt-s.Since >= d }

// outlasted reports whether the stall went on for StallNotice after a disk was found to work. Shared storage recovers
// on all members at about the same time, and the leader must have had the time to notice that.
func (s Stall) outlasted(diskWorks Instant) bool { return s.CheckedAt-diskWorks >= StallNotice }

func (s Stall) String() string {
	return fmt.Sprintf("%s, without progress for %s", s.Detail, (s.CheckedAt - s.Since).Round(time.Second))
}

// Resignation records that this member has given up a leader key because its server was stalled.
type Resignation struct {
	// Revision is the revision of that key, or zero if the member has never resigned.
	Revision int64
	At       Instant
	Why      string
}

// ReportsStall reports whether this member publishes Member.Stalled.
func ReportsStall(v *View) bool { return v.LeaderLease.Held() && v.Local.Stall.Noticed() }

// FollowsStalledLeader reports whether the leader is another member and publishes Member.Stalled. This member must then
// test its disks: a standby that receives no WAL would not notice otherwise that they are stalled too.
func (c *Cluster) FollowsStalledLeader(self string) bool {
	leader := c.member(c.Leader.Name)
	return leader != nil && leader.Stalled && leader.Name != self
}

// DiskWorks reports whether this member publishes Member.DiskWorks.
func DiskWorks(v *View) bool {
	return v.standby() && v.Local.DiskTests.work(v.Now) && v.Store.Cluster.FollowsStalledLeader(v.Self.Name)
}

// Resigned reports whether this member holds a leader key that it has begun to give up.
func (v *View) Resigned() bool {
	return v.LeaderLease.Held() && v.Local.Resigned.Revision == v.LeaderLease.Revision
}

// stalledPrimary reports whether this member leads and has reported that its primary is stalled. That includes a server
// that is down and cannot be restarted because of its disk.
func (v *View) stalledPrimary() bool { return v.leads() && v.Local.Stall.Noticed() }

// handlesStalls reports whether the leader may act on a stall without an operator's request.
func (p *Policy) handlesStalls() bool { return p.StallTimeout > 0 && !p.Pause && !p.StandbyCluster }

// stallTimedOut reports whether the leader may act on a stall of any kind.
func (v *View) stallTimedOut() bool {
	return v.Policy.handlesStalls() && v.stalledPrimary() && v.Local.Stall.lasted(v.stallTimeout())
}

// hangTimeout returns how long a stalled server must be idle to count as hung.
func (p *Policy) hangTimeout() time.Duration { return p.StallTimeout * 3 / 5 }

// replacesHangEarly reports whether hangTimeout applies. It does not if the failover could lose commits that the server
// would keep by recovering in time, or while failovers repeat.
func (v *View) replacesHangEarly() bool {
	lossless := v.Store.Cluster.Sync.Active() && votersRun(v)
	return v.Policy.handlesStalls() && v.Backoff.Factor(v.Now, &v.Policy) == 1 && lossless
}

// hangTimedOut reports whether the primary is known to hang, as opposed to being slow. The rest of the stall timeout
// is for disks and overloaded hosts, which recover without help.
func (v *View) hangTimedOut() bool {
	return v.stalledPrimary() && v.Local.Stall.Idle >= v.Policy.hangTimeout() && v.disksRuledOut() &&
		v.replacesHangEarly()
}

// disksRuledOut reports whether the local disks do not explain the stall. A process can wait for a disk indirectly,
// through a lock or a pipe, so only a test shows that.
func (v *View) disksRuledOut() bool {
	s, tests := v.Local.Stall, v.Local.DiskTests
	return s.Kind == StallProcess && tests.work(v.Now) && s.outlasted(tests.Since)
}

// stallSuccessor reports whether a failover would end the stall: an eligible member has a disk that works, and so have
// enough voters to elect it. Patroni members do not test their disks, and are assumed to work. If proven is true,
// only the disks count whose first test the stall has outlasted.
func stallSuccessor(v *View, proven bool) bool {
	working := *v
	working.Store.Cluster.Members = slices.DeleteFunc(slices.Clone(v.Store.Cluster.Members), func(m Member) bool {
		works := slices.ContainsFunc(v.Store.WorkingDisks, func(disk MemberSince) bool {
			return disk.Name == m.Name && (!proven || v.Local.Stall.outlasted(disk.Since))
		})
		return m.Name != v.Self.Name && m.IsPgha() && !works
	})
	if !working.anotherCouldLead(true) {
		return false
	}
	sets, mine := v.published()
	byVote := v.Store.Cluster.Sync.Active() && mine && len(sets) > 0 && !v.Policy.Sync.TimeOnly
	return !byVote || votersRun(&working)
}

// mustResign reports whether the leader gives up its key because of a stall, or has begun to do so.
func mustResign(v *View) bool {
	if v.Resigned() {
		return v.leads()
	}
	// The rules for a manual failover wait for the running job, which may be a handover that waits for the disk.
	blockedRequest := v.stalledPrimary() && v.Job.Kind != JobNone && v.failoverDue() && failoverRefusal(v) == ""
	// The leader's own tests have shown that a hang does not end with the recovery of shared storage.
	return blockedRequest || v.stallTimedOut() && stallSuccessor(v, true) || v.hangTimedOut() && stallSuccessor(v, false)
}

func resign(v *View) Plan {
	why, f := v.Local.Resigned.Why, v.Store.Cluster.Failover
	if !v.Resigned() {
		why = v.Local.Stall.String()
		if forced := !f.IsZero() && !f.IsSwitchover() && !v.requestDone(); forced && v.Store.Cluster.Sync.Active() {
			return keepCommits(v) // without a leader, the request would override the vote
		}
	}
	return problem("killing PostgreSQL and releasing the leader key: "+why, "", Resign{Why: why})
}

// processHangs reports whether a stall has timed out that the local disks do not explain.
func (v *View) processHangs() bool { return v.stallTimedOut() && v.disksRuledOut() }

// mustRestartStalled reports whether a restart may end a stall for which no failover is possible.
func mustRestartStalled(v *View) bool {
	return v.processHangs() && !stallSuccessor(v, false) && v.retryIn(JobStop) == 0
}

func waitStalled(v *View) Plan {
	change := "progress, or a standby that is eligible and whose disk works"
	switch idle := v.Local.Stall.Idle; {
	case !v.Policy.handlesStalls():
		change = "progress, or a manual failover or restart"
	case v.replacesHangEarly() && idle >= stallSuspicion && idle < v.Policy.hangTimeout():
		change = "progress, or three fifths of pgha.stall_timeout (" + v.Policy.hangTimeout().String() + ")"
	case !v.stallTimedOut():
		change = "progress, or pgha.stall_timeout (" + v.stallTimeout().String() + ")"
	}
	return problem("PostgreSQL on the leader is stalled: "+v.Local.Stall.Detail, change)
}

// justResigned reports whether this member has just released the key because of a stall. It has the most WAL, so it
// would otherwise win the election, or the others would wait for it.
func justResigned(v *View) bool {
	r := v.Local.Resigned
	heldLastKey := r.Revision != 0 && v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name
	return heldLastKey && v.Now-r.At < max(failureHoldoff, 2*v.Policy.TTL)
}

// resignViolation checks that only a stalled leader resigns. The key is released only when the fencer has proven the
// server down.
func resignViolation(v *View) string {
	if !v.Resigned() && !v.stalledPrimary() {
		return "refusing to kill the server: it is not a stalled primary"
	}
	return ""
}

const (
	// StallCheckInterval is the time between two checks while a stall is suspected.
	StallCheckInterval = 500 * time.Millisecond
	// stallSuspicion is how long a process must not have run before the harmless measures of a StallCheck are taken. It
	// is also the most that one check adds to a stall: during a longer gap, the whole host may have been suspended.
	stallSuspicion = 2 * time.Second
)

// StallDetector judges a primary by progress, not by latency. There is a stall if commits are waiting or a session
// cannot be opened, a process on their path has not run at all, and the disk for which it waits has completed no write.
// Overload, a slow disk and a long checkpoint keep some of that moving. Waits for the locks of SQL are not on the path.
type StallDetector struct {
	Kernel KernelCounters

	postmaster int
	checkedAt  Instant
	// sessionAt is a time shortly before the last session was completed.
	sessionAt Instant
	// path is the latest known state, that of pathAt. A query without a result is not progress, and does not replace
	// it.
	path     *pgstate.CommitPath
	pathAt   Instant
	outdated bool
	// clock is the time for which the server has been checked. The other times are readings of it.
	clock        time.Duration
	commitTested time.Duration
	hungSince    time.Duration // start of the last noticed stall of commits that no I/O explained
	activeAt     time.Duration // the last check that ended Stall.Idle
	active       bool          // the last check found an active process
	flush        unchanged[pgstate.LSN]
	data, wal    unchanged[string]
	sessions     unchanged[int]
	diskTests    unchanged[int]
	// processes holds the context switches of the processes that are blocked in this check, and earlier in the last
	// one.
	processes, earlier []processSwitches
}

// processSwitches is the number of context switches of one process.
type processSwitches struct {
	pid      int
	switches unchanged[int64]
}

// StallCheck is the result of one check for progress.
type StallCheck struct {
	Stall Stall
	// Suspect is true if the next check should follow after StallCheckInterval.
	Suspect bool
	// TestCommit, if not zero, is a backend that waits for a lock in shared memory. It requests a commit in another
	// session, whose WAL counts as progress. Any role can block its own session, which on an otherwise idle server
	// could not be distinguished from a stall.
	TestCommit int
	// Blocked is such a backend that has not run for StallNotice, or zero.
	Blocked int
	// Resume lists the WAL senders that block all commits because a signal has stopped them.
	Resume []int
}

// add records a stall unless a longer one is known.
func (c *StallCheck) add(s Stall) {
	if c.Stall.Kind == StallNone || s.CheckedAt-s.Since > c.Stall.CheckedAt-c.Stall.Since {
		c.Stall = s
	}
	c.Suspect = true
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

// WantsSession reports whether the next check needs an attempt to open a session. A client that cannot log in is not in
// pg_stat_activity, but has the postmaster's newest child. That child is not inspected while WAL is being flushed.
func (d *StallDetector) WantsSession(s *StallSigns) bool {
	if s.silent() || s.SessionTimedOut || d.Kernel.Schedule(s.Postmaster).Halted() {
		return true
	}
	if s.Path != nil && s.Path.Flush != d.flush.value {
		return false
	}
	children := d.Kernel.Children(s.Postmaster)
	return len(children) > 0 && d.Kernel.Schedule(children[len(children)-1]).Halted()
}

// Check compares the signs with those of the earlier checks.
func (d *StallDetector) Check(s StallSigns) (c StallCheck) {
	if s.Postmaster == 0 && !s.Down {
		*d = StallDetector{Kernel: d.Kernel}
		return c
	}
	if d.clock == 0 || s.Postmaster != d.postmaster {
		*d = StallDetector{Kernel: d.Kernel, postmaster: s.Postmaster, checkedAt: s.Now - 1}
		d.Kernel.Disks(s.Postmaster, false) // finds the devices while they work
	}
	previous := d.checkedAt
	d.clock += min(s.Now-previous, stallSuspicion)
	d.checkedAt = s.Now
	d.earlier, d.processes = d.processes, nil
	if s.Down { // a disk can keep the agent from restarting the server, or from noticing that it is down
		tested := d.diskTests.update(s.DiskTests, d.clock)
		data, wal := d.diskProgress(false)
		c.add(d.stall(StallDisk, max(tested, data, wal), s.Now, "the restart is waiting for a disk"))
		return c
	}
	if s.Session.Completed != d.sessions.value {
		d.sessionAt = previous
	}
	if !s.Session.Pending {
		d.sessions.since = 0
	}
	opened := d.sessions.update(s.Session.Completed, d.clock)
	if s.silent() { // a checkpoint that is slow to write pg_control blocks the status query, but not commits
		s.Path, s.PathAt = s.Session.Path, d.sessionAt
	}
	if s.Path != nil {
		d.path, d.pathAt = s.Path, s.PathAt
		d.outdated = s.silent() && s.Session.Outdated
	}
	if d.path != nil {
		d.checkCommits(&c)
		d.checkSenders(&c, s.SyncWait)
	}
	if s.Session.Pending {
		c.Suspect = true
		d.checkNewSessions(&c, opened, s.Session.Accepted)
	}
	c.Stall.Idle = d.idleFor(c.Stall)
	return c
}

// idleFor returns Stall.Idle. A blocked process sleeps even if the holder of its lock is only slow, so all processes
// count. Activity in a single check does not, because those of a hung server still wake up now and then.
func (d *StallDetector) idleFor(s Stall) time.Duration {
	wasActive := d.active
	d.active = s.Kind == StallProcess && s.lasted(StallCheckInterval) && d.anyActive()
	if s.Kind != StallProcess || wasActive && d.active {
		d.activeAt = d.clock
	}
	return max(0, s.CheckedAt-max(s.Since, d.checkedAt-(d.clock-d.activeAt)))
}

// anyActive reports whether a process of the server runs, or waits for a CPU, a disk or memory. It also returns true if
// the processes are unknown.
func (d *StallDetector) anyActive() bool {
	active := func(pid int) bool {
		state := d.Kernel.Schedule(pid).State
		return state == 'R' || state == 'D'
	}
	children := d.Kernel.Children(d.postmaster)
	return len(children) == 0 || active(d.postmaster) || slices.ContainsFunc(children, active)
}

// stall returns a stall that began at a reading of the clock, and is known to have lasted until the given time.
func (d *StallDetector) stall(kind StallKind, since time.Duration, until Instant, detail string) Stall {
	return Stall{Kind: kind, Since: d.checkedAt - (d.clock - since), CheckedAt: until, Detail: detail}
}

// checkCommits looks for backends that are blocked while no WAL is flushed. A backend that sleeps may have been idle
// since the query, so only the time until then counts.
func (d *StallDetector) checkCommits(c *StallCheck) {
	flushed := d.flush.update(d.path.Flush, d.clock)
	p := d.longestBlocked(d.path.Blocked, !d.outdated)
	if p.pid == 0 {
		return
	}
	since := max(flushed, p.since)
	// Other sessions go on reading during a hang. Their I/O does not explain a wait that has lasted without any.
	unrelated := since == d.hungSince && !d.path.WAL && p.state != 'D'
	if d.path.IO && !unrelated {
		data, wal := d.diskProgress(!d.path.WAL && d.clock-since >= stallSuspicion) // a test would hide a hung write
		if d.path.WAL {
			c.add(d.stall(StallDisk, max(since, wal), d.pathAt, "commits are waiting for the WAL's disk"))
		} else {
			c.add(d.stall(StallDisk, max(since, data), d.pathAt, "sessions are waiting for the data's disk"))
		}
		return
	}
	stall := d.stall(StallProcess, since, d.pathAt, "sessions are waiting for a hung process")
	c.add(stall)
	if stall.Noticed() {
		d.hungSince = since
	}
	if d.clock-max(p.since, d.commitTested) >= stallSuspicion {
		c.TestCommit = p.pid
		d.commitTested = d.clock
	}
	if d.stall(StallProcess, p.since, d.pathAt, "").Noticed() {
		c.Blocked = p.pid
	}
}

// checkSenders looks for hung WAL senders without which too few standbys can confirm a commit. Such a process keeps its
// replication slot, so the standby cannot reconnect, and killing it would make PostgreSQL end all sessions.
func (d *StallDetector) checkSenders(c *StallCheck, wait int) {
	var since time.Duration
	var stopped []int
	working, onDisk := 0, false
	for _, sender := range d.path.Senders {
		p := d.longestBlocked([]int{sender.PID}, sender.Due && !d.outdated)
		since = max(since, p.since)
		switch p.state {
		case 0:
			working++
		case 'T':
			stopped = append(stopped, p.pid)
		case 'D':
			onDisk = true
		}
	}
	if working >= min(wait, len(d.path.Senders)) {
		return
	}
	stall := d.stall(StallProcess, since, d.pathAt, "commits are waiting for a hung WAL sender")
	if stall.lasted(stallSuspicion) {
		c.Resume = stopped
	}
	if onDisk {
		data, wal := d.diskProgress(d.clock-since >= stallSuspicion)
		stall = d.stall(StallDisk, max(since, data, wal), d.pathAt, "WAL senders are waiting for a disk")
	}
	c.add(stall)
}

// checkNewSessions looks for the process that has kept a session from being opened since the given time. accepted is
// true if the postmaster has responded.
func (d *StallDetector) checkNewSessions(c *StallCheck, opened time.Duration, accepted bool) {
	pids := []int{d.postmaster}
	if accepted {
		pids = append(pids, d.Kernel.Children(d.postmaster)...)
	}
	// A connection wakes a postmaster that works. A backend that sleeps may only be waiting for a lock on a catalog.
	p := d.longestBlocked(pids, !accepted)
	since := max(opened, p.since)
	switch {
	case p.pid == 0:
	case p.state == 'D':
		data, wal := d.diskProgress(d.clock-since >= stallSuspicion)
		c.add(d.stall(StallDisk, max(since, data, wal), d.checkedAt, "new sessions are waiting for a disk"))
	case accepted:
		c.add(d.stall(StallProcess, since, d.checkedAt, "new sessions are waiting for a hung process"))
	default:
		c.add(d.stall(StallProcess, since, d.checkedAt, "the postmaster hangs and accepts no connections"))
	}
}

// blockedProcess is a process that has not run since a reading of the clock.
type blockedProcess struct {
	pid   int
	state byte
	since time.Duration
}

// longestBlocked returns the process that has been blocked longest, or the zero value. A process that only waits for a
// CPU is not blocked, and one that sleeps only if it is known to have work.
func (d *StallDetector) longestBlocked(pids []int, haveWork bool) (longest blockedProcess) {
	for _, pid := range pids {
		s := d.Kernel.Schedule(pid)
		if s.State == 0 || s.State == 'R' || !haveWork && !s.Halted() {
			continue
		}
		p := processSwitches{pid: pid}
		if i := slices.IndexFunc(d.earlier, func(e processSwitches) bool { return e.pid == pid }); i >= 0 {
			p = d.earlier[i]
		}
		if ran := p.switches.update(s.Switches, d.clock); longest.pid == 0 || ran < longest.since {
			longest = blockedProcess{pid, s.State, ran}
		}
		d.processes = append(d.processes, p)
	}
	return longest
}

// diskProgress returns when the two devices last completed a write. test lets a disk that only reads prove that it can.
func (d *StallDetector) diskProgress(test bool) (data, wal time.Duration) {
	dataWrites, walWrites := d.Kernel.Disks(d.postmaster, test)
	return d.data.update(dataWrites, d.clock), d.wal.update(walWrites, d.clock)
}

// StallSigns is what is known about the leader's server at one check for progress.
type StallSigns struct {
	Now        Instant
	Postmaster int
	// Down is set if the server must be started or stopped, and has no postmaster. DiskTests then counts the test
	// writes that have ended.
	Down      bool
	DiskTests int
	// Path is the result of the status query at PathAt. SilentFor is how long the current one has had no response.
	Path      *pgstate.CommitPath
	PathAt    Instant
	SilentFor time.Duration
	// SessionTimedOut is set if the last routine test session has timed out.
	SessionTimedOut bool
	Session         pgstate.SessionEvidence
	// SyncWait is the number of standbys that a commit waits for.
	SyncWait int
}

func (s *StallSigns) silent() bool { return s.SilentFor >= StallCheckInterval }

// KernelCounters provides the kernel's statistics of the server's processes and disks. Its methods do not block.
type KernelCounters interface {
	Schedule(pid int) pgstate.Schedule
	// Children returns the processes that the postmaster has started, usually the newest last.
	Children(postmaster int) []int
	// Disks returns values that change when the devices of the data and of the WAL complete a write. See diskProgress.
	Disks(postmaster int, test bool) (data, wal string)
}

// DiskTests is a series of test writes on this member's disks. The zero value means that no test is running.
type DiskTests struct {
	// Running is true after the first reading, and Count is the last one.
	Running bool
	Count   int
	// Since and Last are the times of the first and the last test of the series, or zero.
	Since, Last Instant
}

// With returns t after a reading of the number of completed tests. The first reading does not count, because it may
// include old tests.
func (t DiskTests) With(count int, now Instant) DiskTests {
	if t.Running && count != t.Count {
		if !t.work(now) {
			t.Since = now
		}
		t.Last = now
	}
	t.Running, t.Count = true, count
	return t
}

func (t DiskTests) work(now Instant) bool { return t.Last != 0 && now-t.Last < StallNotice }

// workingDisksAfter updates Store.WorkingDisks for a new snapshot.
func workingDisksAfter(before []MemberSince, c *Cluster, now Instant) (after []MemberSince) {
	for i := range c.Members {
		if !c.Members[i].DiskWorks {
			continue
		}
		working := MemberSince{Name: c.Members[i].Name, Since: now}
		for _, earlier := range before {
			if earlier.Name == working.Name {
				working = earlier
			}
		}
		after = append(after, working)
	}
	return after
}
