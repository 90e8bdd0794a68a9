// Package pgstate defines the plain values that describe a PostgreSQL server: WAL positions, timelines, roles, slots
// and measurements. Package postgres observes them and package election decides on them, so neither imports the other.
// The package is as pure as election: it performs no I/O and contains no rules.
package pgstate

// Tristate is a boolean that may be unknown. The zero value is Unknown, so a failed or skipped probe cannot be mistaken
// for a result.
type Tristate uint8

// Tristate values.
const (
	Unknown Tristate = iota
	No
	Yes
)

// KnownBool converts an observed boolean to a Tristate.
func KnownBool(b bool) Tristate {
	if b {
		return Yes
	}
	return No
}

// Role is the role that a PostgreSQL server reports.
type Role uint8

// Roles. RolePrimary means "not in recovery" and implies nothing about the leader key.
const (
	RoleUnknown Role = iota
	RolePrimary
	RoleStandby
)

func (r Role) String() string {
	switch r {
	case RolePrimary:
		return "primary"
	case RoleStandby:
		return "replica"
	default:
		return "unknown"
	}
}

// RemoteCluster is the source name used by a standby cluster. It is not a valid member name.
const RemoteCluster = "remote/cluster"

// Volume is a file system on which the clone needs space. Sizes are in bytes.
type Volume struct {
	Path    string // a directory on the volume, for messages
	Free    int64
	Need    int64 // size of the clone; zero if none or unknown
	Current int64 // size of the current data
	// Old is the size of the preserved data that is already surplus. Superseded is the additional size that becomes
	// surplus when the current data is preserved too.
	Old, Superseded int64
}

// WALSpace is a measurement of the volume that holds pg_wal. The zero value is unknown.
type WALSpace struct {
	// Oldest is the start of the oldest WAL file.
	Oldest LSN
	// FullAt is the WAL position at which the volume will be full if nothing is removed. It includes recycled files.
	FullAt LSN
	// Segment is the size of a WAL file in bytes.
	Segment int64
}

// WaitingSegment is a complete WAL segment that has not been archived.
type WaitingSegment struct {
	Name string
	End  LSN
}

// ArchiveBacklog describes the unarchived WAL of a running server and its volume. Sizes are in bytes.
type ArchiveBacklog struct {
	// Waiting is sorted oldest first.
	Waiting     []WaitingSegment
	SegmentSize int64
	// Stalled is true if the archiver fails, has no command, or has left a segment waiting for a while.
	Stalled bool
	Paused  bool
	// Free is the free space of the volume. Reserve is the free space below which WAL is dropped; zero means never.
	Free, Reserve int64
	// RetainedFrom is the oldest position that the server keeps even if it is archived, for example for a slot.
	RetainedFrom LSN
}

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

// Schedule describes how the kernel runs a process.
type Schedule struct {
	// State is the letter from proc_pid_status(5), or zero if the process does not exist.
	State byte
	// Switches counts its context switches.
	Switches int64
}

// Halted reports whether the process is stopped or waits for a disk, as opposed to running or waiting for an event.
func (s Schedule) Halted() bool { return s.State == 'D' || s.State == 'T' || s.State == 't' }
