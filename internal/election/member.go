package election

import "time"

// Instant is a reading of the local CLOCK_BOOTTIME, as time since boot. It never jumps when
// somebody sets the wall clock, and means nothing on another machine.
type Instant = time.Duration

// Tristate is a fact that may not be known. Its zero value is Unknown, so that a probe that
// failed, or was never made, cannot read as an answer.
type Tristate uint8

// The three answers.
const (
	Unknown Tristate = iota
	No
	Yes
)

// KnownBool turns a fact that was really observed into a Tristate.
func KnownBool(b bool) Tristate {
	if b {
		return Yes
	}
	return No
}

// Role is what a PostgreSQL server does, as it says itself.
type Role uint8

// Roles. RolePrimary means "not in recovery"; it says nothing about the leader key.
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

// Tags are the settings of one member that the others must know (rows C-129 to C-138).
type Tags struct {
	NoFailover       bool   // never a leader
	FailoverPriority int    // default 1; among equals the higher one leads
	NoLoadBalance    bool   // /replica answers 503
	NoSync           bool   // never a synchronous standby
	SyncPriority     int    // default 1
	NoStream         bool   // replicates from the archive only
	CloneFrom        bool   // preferred source of pg_basebackup
	ReplicateFrom    string // name of another member, for cascading
}

// MemberState is the word of rows D-28 for what a member's server is doing.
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

// StateWord is the state to publish. doing is what a job says that it makes the server do; empty: it goes by the look at the server.
func (p *Policy) StateWord(doing MemberState, l *Local, results Results) MemberState {
	if doing != "" {
		return doing
	}
	switch l.Server {
	case ServerRunning:
		return StateRunning
	case ServerSilent, ServerDying:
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
		if results.failed(JobRestart, max(l.Since, results.of(JobStart).At)) {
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
		if l.Data == DataCluster && l.CleanShutdown == No && !p.Pause { // in a pause it stays down, and nobody need look into it
			return StateCrashed
		}
		return StateStopped
	case ServerUnknown:
	}
	return StateUnknown
}

// ByMethod is the word of a member whose bootstrap.method is not initdb.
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

// PublishedRole is the role to publish (row D-29). leads: this member holds the leader key.
func (p *Policy) PublishedRole(l *Local, leads bool) string {
	if role := l.RoleWord(); role != RoleStandby.String() || !leads || !p.StandbyCluster {
		return role
	}
	return roleStandbyLeader
}

// RoleWord is the role of the server as such.
func (l *Local) RoleWord() string {
	switch {
	case l.Server == ServerRunning || l.Server == ServerSilent:
		return l.Role.String()
	case l.Data != DataCluster:
		return "uninitialized"
	case l.Signal:
		return "replica"
	default:
		return "demoted"
	}
}

// Member is what one agent last published about itself in members/<name> (rows D-25 to D-44).
type Member struct {
	Name             string
	ConnURL          string // postgres://host:port/database, no credentials
	APIURL           string // http(s)://host:port/patroni
	State            MemberState
	Role             string // as published: primary, replica, standby_leader, demoted, promoted, uninitialized
	Timeline         Timeline
	XlogLocation     LSN
	ReceiveLSN       LSN
	ReplayLSN        LSN
	ReplicationState string
	Tags             Tags
	Version          string // the Patroni-compatible number
	// PghaVersion is empty for a real Patroni: such a member neither freezes nor offers a lease.
	PghaVersion string
	// DownTimeline is that of the data while the server is down; zero: not known.
	DownTimeline Timeline
	// Incarnation changes with each start of the agent process.
	Incarnation string
	// DataID names the member's copy of the data; empty: not known.
	DataID string
	// CheckpointAfterPromote is No while the server, freshly promoted, has not yet written a
	// checkpoint on its new timeline (row D-32): pg_rewind from it would see the old one.
	CheckpointAfterPromote Tristate
	PendingRestart         bool
	Pause                  bool
	Stream                 Stream
	// Lease is the lease that members/<name> hangs on, zero if none.
	Lease LeaseID
	// ModRevision is the revision of the last write of the key.
	ModRevision int64
}

// Stream is what agents agree on so that a leader can tell a member's stream from that of a stranger with the same name.
type Stream struct {
	// OwnName is a name for its stream that nobody but the member has; empty: it can only take its plain one.
	OwnName string
	// Receiver tells one stream of the member from the one before; empty: it has none, or does not say. Slot: it uses its slot.
	Receiver string
	Slot     bool
	// Apart are the members, a line each, whose own names this member, which leads, goes by.
	Apart string
}

// IsPgha says whether the member is run by pgha rather than by Patroni.
func (m Member) IsPgha() bool { return m.PghaVersion != "" }

// LeaseID names a lease of the consensus store. Zero is no lease.
type LeaseID int64
