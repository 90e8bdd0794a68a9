package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Instant is a reading of the local CLOCK_BOOTTIME, as time since boot. It is unaffected by changes to the wall clock
// and is meaningless on another machine.
type Instant = time.Duration

// Tags are the per-member settings that other members need (rows C-129 to C-138).
type Tags struct {
	NoFailover       bool   // never becomes the leader
	FailoverPriority int    // default 1; the higher value wins a tie
	NoLoadBalance    bool   // /replica returns 503
	NoSync           bool   // never becomes a synchronous standby
	SyncPriority     int    // default 1
	NoStream         bool   // replicates from the archive only
	CloneFrom        bool   // preferred source of pg_basebackup
	ReplicateFrom    string // name of another member, for cascading
	Zone             string // failure domain; empty if unknown
}

// MemberState is the published state of a member's server (row D-28).
type MemberState string

// The states that pgha publishes.
const (
	StateUnknown       MemberState = "unknown"
	StateInitializing  MemberState = "initializing new cluster"
	StateInitFailed    MemberState = "initdb failed"
	StateRestoring     MemberState = "running custom bootstrap script"
	StateRestoreFailed MemberState = "custom bootstrap failed"
	StateRecovering    MemberState = "starting after custom bootstrap"
	StateCreating      MemberState = "creating replica"
	StateRunning       MemberState = "running"
	StateStarting      MemberState = "starting"
	StateStartFailed   MemberState = "start failed"
	StateRestarting    MemberState = "restarting"
	StateRestartFailed MemberState = "restart failed"
	StateStopping      MemberState = "stopping"
	StateStopped       MemberState = "stopped"
	StateStopFailed    MemberState = "stop failed"
	StateCrashed       MemberState = "crashed"
)

// PublishedState returns the state to publish. doing is the state set by the running job; if it is empty, the state is
// derived from the observation.
func (p *Policy) PublishedState(doing MemberState, l *Local, results Results) MemberState {
	if l.Restore.ID != 0 {
		return l.Restore.state()
	}
	switch {
	case l.Kept:
		return StateKept
	case doing != "":
		return doing
	case l.Upgrade.ID != 0:
		return StateUpgrading
	case l.Outdated:
		return StateOutdated
	}
	switch l.Server {
	case ServerRunning:
		return StateRunning
	case ServerUnresponsive, ServerDying:
		switch {
		case results.failed(JobStop, l.Since), results.failed(JobDemote, l.Since), results.failed(JobRestart, l.Since):
			return StateStopFailed
		case l.Server == ServerDying:
			return StateStopping
		}
		return StateRunning
	case ServerStarting:
		return StateStarting
	case ServerDown:
		if results.failed(JobRestart, max(l.Since, results.Of(JobStart).At)) {
			return StateRestartFailed
		}
		for _, r := range results {
			if r.Kind == JobStart && r.Err != "" {
				return StateStartFailed
			}
			if r.Kind == JobClone && r.Err != "" && l.Data != DataCluster {
				return StateCreating
			}
			if r.Kind == JobBootstrap && r.Err != "" && l.Data != DataCluster {
				return StateInitFailed
			}
		}
		// while paused it stays down, which needs no attention
		if l.Data == DataCluster && l.CleanShutdown == pgstate.No && !p.Pause {
			return StateCrashed
		}
		return StateStopped
	case ServerUnknown:
	}
	return StateUnknown
}

// ByMethod maps s to the state of a member whose bootstrap.method is not initdb.
func (s MemberState) ByMethod(l *Local) MemberState {
	switch {
	case s == StateInitFailed:
		return StateRestoreFailed
	case s != StateInitializing:
		return s
	case l.Server == ServerDown || l.Server == ServerUnknown:
		return StateRestoring
	}
	return StateRecovering
}

const roleStandbyLeader = "standby_leader"

// PublishedRole returns the role to publish (row D-29). leads is true if this member holds the leader key.
func (p *Policy) PublishedRole(l *Local, leads bool) string {
	if role := l.RoleName(); role != pgstate.RoleStandby.String() || !leads || !p.StandbyCluster {
		return role
	}
	return roleStandbyLeader
}

// RoleName returns the role of the server, regardless of the leader key.
func (l *Local) RoleName() string {
	switch {
	case l.Server == ServerRunning || l.Server == ServerUnresponsive:
		return l.Role.String()
	case l.Data != DataCluster:
		return "uninitialized"
	case l.Signal:
		return "replica"
	default:
		return "demoted"
	}
}

// Member is the state that an agent last published in members/<name> (rows D-25 to D-44).
type Member struct {
	Name             string
	ConnURL          string // postgres://host:port/database, without credentials
	APIURL           string // http(s)://host:port/patroni
	State            MemberState
	Role             string // as published: primary, replica, standby_leader, demoted, promoted, uninitialized
	Timeline         pgstate.Timeline
	XlogLocation     pgstate.LSN
	ReceiveLSN       pgstate.LSN
	ReplayLSN        pgstate.LSN
	ReplicationState string
	Tags             Tags
	Version          string // the Patroni-compatible version
	// PghaVersion is empty for a Patroni member, which neither freezes nor offers a lease.
	PghaVersion string
	// DownTimeline is the timeline of the data while the server is down, or zero if unknown.
	DownTimeline pgstate.Timeline
	// Incarnation changes each time the agent process starts.
	Incarnation string
	// DataID identifies the member's instance of the data. It is empty if unknown.
	DataID string
	// Empty is true if the member has inspected its data directory and found no data. It is published only if
	// Self.BootstrapMembers is above one.
	Empty bool
	// CheckpointAfterPromote is No until a newly promoted server has written a checkpoint on its new timeline (row
	// D-32). Until then pg_rewind would read the old timeline from it.
	CheckpointAfterPromote pgstate.Tristate
	PendingRestart         bool
	Pause                  bool
	Stream                 Stream
	// Upstream is the member that a standby with a replicatefrom tag actually follows. It is empty without that tag.
	Upstream string
	// Degraded lists, separated by commas, the code of each problem that would make this member a worse primary.
	Degraded string
	// RefusesSessions is true if a fault of the running server prevents new sessions.
	RefusesSessions bool
	// CrashLoop is true if the server recently crashed repeatedly while this member was the leader.
	CrashLoop bool
	// Stalled is true if this member is the leader and its primary makes no progress. DiskWorks is true if this standby
	// has then flushed a test write.
	Stalled, DiskWorks bool
	// Lease is the lease that members/<name> is attached to, or zero.
	Lease LeaseID
	// ModRevision is the revision of the last write of the key.
	ModRevision int64
}

// Stream holds the information that lets the leader distinguish a member's replication connection from that of an
// unknown standby with the same name.
type Stream struct {
	// UniqueName is an application name that only this member uses. It is empty if the member can use only its plain
	// name.
	UniqueName string
	// Receiver distinguishes the member's current connection from the previous one. It is empty if there is none or it
	// is not reported. Slot is true if the connection uses the member's slot.
	Receiver string
	Slot     bool
	// UniquelyNamed lists, one per line, the members that this leader identifies by their unique names.
	UniquelyNamed string
}

// IsPgha reports whether the member is run by pgha rather than by Patroni.
func (m Member) IsPgha() bool { return m.PghaVersion != "" }

// LeaseID identifies a lease in the store. Zero means no lease.
type LeaseID int64
