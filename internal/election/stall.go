package election

import (
	"fmt"
	"slices"
	"time"
)

// This file handles a primary that runs but on which clients cannot commit, because a disk or a process makes no
// progress (docs/concepts/safety.md, hazard 26).

// StallKind says what has stopped making progress.
type StallKind uint8

// Kinds of stall.
const (
	StallNone    StallKind = iota
	StallDisk              // a process waits for a disk that completes no requests
	StallProcess           // a process neither runs nor waits for a disk, so it can be killed and restarted
)

// Stall describes a primary on which commits are waiting or sessions cannot be opened, while nothing on their path
// advances. The zero value means that no stall is known.
type Stall struct {
	Kind StallKind
	// Since is the time of the last progress, and CheckedAt the time of the last check that found none. Only the period
	// between them counts, so that a check that is itself delayed never causes a failover.
	Since, CheckedAt Instant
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

// stallTimedOut reports whether the leader may act on a stall without an operator's request.
func (v *View) stallTimedOut() bool {
	p := &v.Policy
	automatic := p.StallTimeout > 0 && !p.Pause && !p.StandbyCluster
	return automatic && v.stalledPrimary() && v.Local.Stall.lasted(v.stallTimeout())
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
	return blockedRequest || v.stallTimedOut() && stallSuccessor(v, true)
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

// processHangs reports whether a stall has timed out that the local disks do not explain. A process can wait for a disk
// indirectly, through a lock or a pipe, so only a test rules that out.
func (v *View) processHangs() bool {
	s, tests := v.Local.Stall, v.Local.DiskTests
	return v.stallTimedOut() && s.Kind == StallProcess && tests.work(v.Now) && s.outlasted(tests.Since)
}

// mustRestartStalled reports whether a restart may end a stall for which no failover is possible.
func mustRestartStalled(v *View) bool {
	return v.processHangs() && !stallSuccessor(v, false) && v.retryIn(JobStop) == 0
}

func waitStalled(v *View) Plan {
	change := "progress, or a standby that is eligible and whose disk works"
	switch p := &v.Policy; {
	case p.StallTimeout == 0 || p.Pause || p.StandbyCluster:
		change = "progress, or a manual failover or restart"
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
