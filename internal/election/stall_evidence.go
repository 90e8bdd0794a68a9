package election

import "time"

// StallSigns is what is known about the leader's server at one check for progress.
type StallSigns struct {
	Now        Instant
	Postmaster int
	// Down is set if the server must be started or stopped, and has no postmaster. DiskTests then counts the test
	// writes that have ended.
	Down      bool
	DiskTests int
	// Path is the result of the status query at PathAt. SilentFor is how long the current one has had no response.
	Path      *CommitPath
	PathAt    Instant
	SilentFor time.Duration
	// SessionTimedOut is set if the last routine test session has timed out.
	SessionTimedOut bool
	Session         SessionEvidence
	// SyncWait is the number of standbys that a commit waits for.
	SyncWait int
}

func (s *StallSigns) silent() bool { return s.SilentFor >= StallCheckInterval }

// CommitPath is the state of what a primary's commits wait for.
type CommitPath struct {
	Flush LSN `json:"flush"`
	// Blocked lists up to eight client backends that have written in their transaction, and wait for I/O or for a lock
	// in shared memory, the oldest first. Waits for the locks of SQL and for synchronous standbys are not included.
	Blocked []int `json:"blocked"`
	// IO is true if any process waits for I/O, and WAL if one waits for a write of WAL.
	IO  bool `json:"io"`
	WAL bool `json:"wal"`
	// Senders lists the WAL senders of the synchronous standbys. It is empty unless a commit is waiting for them.
	Senders []SyncSender `json:"senders"`
}

// SyncSender is the WAL sender of a synchronous standby.
type SyncSender struct {
	PID int `json:"pid"`
	// Due is true if there is WAL to send and the standby has confirmed all earlier WAL, so that neither the standby
	// nor the network is a reason to sleep.
	Due bool `json:"due"`
}

// SessionEvidence is the state of the attempts to open a session that StallDetector.WantsSession has requested.
type SessionEvidence struct {
	// Pending is true if the server has not completed or rejected the latest attempt. Accepted is true if the
	// postmaster has at least responded to it.
	Pending, Accepted bool
	// Completed counts the attempts to which the server has responded, even if with an error.
	Completed int
	// Path is the last result of consecutive attempts, or nil. An error does not replace it, because blocked sessions
	// may have used up the connection slots, but sets Outdated.
	Path     *CommitPath
	Outdated bool
}

// KernelCounters provides the kernel's statistics of the server's processes and disks. Its methods do not block.
type KernelCounters interface {
	Schedule(pid int) Schedule
	// Children returns the processes that the postmaster has started, usually the newest last.
	Children(postmaster int) []int
	// Disks returns values that change when the devices of the data and of the WAL complete a request.
	Disks(postmaster int) (data, wal string)
}

// Schedule describes how the kernel runs a process.
type Schedule struct {
	// State is the letter from proc_pid_status(5), or zero if the process does not exist.
	State byte
	// Switches counts its context switches.
	Switches int64
}

// halted reports whether the process is stopped or waits for a disk, as opposed to running or waiting for an event.
func (s Schedule) halted() bool { return s.State == 'D' || s.State == 'T' || s.State == 't' }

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
