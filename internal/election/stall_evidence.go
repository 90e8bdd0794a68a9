package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
	// Disks returns values that change when the devices of the data and of the WAL complete a request.
	Disks(postmaster int) (data, wal string)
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
	t.Running = true
	t.Count = count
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
