package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// View is the complete input of a decision: the observed facts and the current time. It is built for each decision and
// is immutable afterwards.
type View struct {
	Now  Instant
	Wall time.Time // used only for scheduled switchovers

	Self        Self
	Policy      Policy
	Store       Store
	LeaderLease LeaderLease
	// Lease is the agent's lease, to which members/<self> is attached. It is zero until one is granted.
	Lease LeaseID
	// LeaseReplacedAt is when the agent last obtained a new lease because its previous one had ended, or zero.
	LeaseReplacedAt Instant
	Local           Local
	Fencer          Fencer
	// LeaderHeartbeat is the state of this member's heartbeats to the leader.
	LeaderHeartbeat LeaderHeartbeat
	// Unreachable is the result of this member's checks of the network path to the leader's server.
	Unreachable Unreachable
	// Backoff lengthens timeouts after repeated failovers.
	Backoff FailoverBackoff
	// Failsafe is the last round of failsafe promises that this leader requested.
	Failsafe FailsafeRound
	Job      Job
	// Results holds the last result of each kind of job, sorted by kind.
	Results Results
	// Probes holds the responses to the last probe of the other members, sorted by name.
	Probes Probes
	// Commands are the pending operator requests addressed to this member.
	Commands []Command
	// Racing is true while a transaction to acquire the leader key has been sent and its outcome is unknown.
	Racing bool
	// Stopping is true once the agent has been requested, at StopRequestedAt, to stop together with PostgreSQL.
	Stopping        bool
	StopRequestedAt Instant
}

// Self describes the local member.
type Self struct {
	Name string
	// APIURL is the address of this agent's REST API, as published in its member key.
	APIURL string
	Tags   Tags
	// StatefulSets names the StatefulSets of this installation if the members are pods, and is otherwise empty.
	StatefulSets []string
	// MayBootstrap is true if the local configuration has a bootstrap section that describes the cluster to create.
	MayBootstrap bool
	// CustomBootstrap is true if a command replaces initdb. Such a command may start a server.
	CustomBootstrap bool
	// BootstrapMembers is how many members, including this one, must have an empty data directory before a new
	// cluster is created.
	BootstrapMembers int
}

// Policy is the part of the effective configuration that decisions depend on.
type Policy struct {
	TTL                 time.Duration
	Margin              time.Duration
	LoopWait            time.Duration
	MaximumLag          uint64        // maximum_lag_on_failover, in bytes
	CheckTimeline       bool          // a candidate must have reached the last leader's timeline
	PrimaryStartTimeout time.Duration // time allowed for a restart in place before failing over
	StallTimeout        time.Duration // time without progress after which a primary is replaced; zero for never
	FailoverBackoff     time.Duration // how long a failover counts as recent; zero disables View.Backoff
	UseRewind           bool
	MayRestore          bool // data can be restored from a backup, without a source server
	Pause               bool
	// StandbyCluster is true if the leader's server is a standby of Remote and no member is promoted. Remote is empty
	// if the cluster replicates from an archive only.
	StandbyCluster bool
	// DiscardUpTo is the newest timeline on which a former primary may discard WAL that the remote cluster lacks. Zero
	// allows none.
	DiscardUpTo  pgstate.Timeline
	Remote       Source
	UseSlots     bool
	Slots        SlotPolicy
	FailsafeMode bool
	Sync         SyncPolicy
}

// SyncMode is the configured kind of synchronous replication.
type SyncMode uint8

// Synchronous modes. SyncOn waits for all of a few selected standbys; SyncQuorum waits for any n of all standbys.
const (
	SyncOff SyncMode = iota
	SyncOn
	SyncQuorum
)

// SyncPolicy is the configuration of synchronous replication.
type SyncPolicy struct {
	Mode SyncMode
	// Strict blocks commits even when no standby is left (synchronous_mode_strict).
	Strict bool
	// UserSetting is the user's synchronous_standby_names, which applies when Mode is SyncOff. It is zero if the
	// parameter is unset or has a form that pgha never writes.
	UserSetting pgstate.SyncSetting
	// Nodes is synchronous_node_count, the number of standbys that a commit waits for. It is at least 1.
	Nodes int
	// MaximumLag is maximum_lag_on_syncnode in bytes. Zero means no limit (row H-130).
	MaximumLag uint64
	// FailoverTimeout is how long the leader must be unreachable before its voters freeze.
	FailoverTimeout time.Duration
	// TimeOnly disables quorum failover (pgha.failover_method: time).
	TimeOnly bool
}

// Fencer is the state that the fencer last acknowledged.
type Fencer struct {
	Alive bool
	Armed bool
	// Arm is the sequence number of the last arm request.
	Arm   uint64
	Until Instant
	// Revision and Lease identify the leader key that the fencer's token, armed or expired, was last issued for. They
	// are zero if there has been no token since boot.
	Revision int64
	Lease    LeaseID
	// Promoted is true if the fencer has signaled the running server, which started as a standby, to promote.
	Promoted bool
	// PromiseUntil is the end of this member's failsafe promise not to compete for the leader key
	// (docs/concepts/safety.md, hazard 15). It is zero if there is no promise.
	PromiseUntil Instant
	// Unmet describes a configured requirement that the fencer cannot meet. It is empty if there is none.
	Unmet string
}

// Probes is one round of status requests to the other members.
type Probes struct {
	// StartedAt and DoneAt bound the round; DoneAt is zero while it runs. A round ends when all members have responded
	// or it times out.
	StartedAt Instant
	DoneAt    Instant
	Responses []Probe
}

// Response returns the named member's response in this round.
func (p Probes) Response(name string) (Probe, bool) {
	for _, a := range p.Responses {
		if a.Name == name {
			return a, true
		}
	}
	return Probe{}, false
}

// Probe is one member's response. Responded is false if there was none.
type Probe struct {
	Name      string
	Responded bool
	// Role may be set for a Patroni member even if Responded is false: it is RoleStandby if the server was demoted and
	// is down.
	Role           pgstate.Role
	Timeline       pgstate.Timeline
	LSN            pgstate.LSN
	NoFailover     bool
	Priority       int
	WatchdogFailed bool
	Streaming      bool
	// Lost is the revision of the leader key whose holder the member cannot reach, or zero.
	Lost int64
	// Pending may be set even if Responded is false: the member's agent is up but its server is not ready yet.
	Pending PendingCandidate
}

// CommandKind identifies an operation that an operator can request from one member.
type CommandKind string

// Command kinds.
const (
	CommandRestart CommandKind = "restart"
	CommandReinit  CommandKind = "reinitialize"
)

// Command is an operator's request to this member.
type Command struct {
	Kind        CommandKind
	ID          uint64
	RequestedAt Instant
	FromLeader  bool
	// FromRemote lets a reinitialization apply to the leader of a standby cluster.
	FromRemote bool
	// WithoutPoolers leaves connection poolers alone during a restart. No rule depends on it.
	WithoutPoolers bool
}

func (v *View) command(kind CommandKind) (Command, bool) {
	for _, c := range v.Commands {
		if c.Kind == kind {
			return c, true
		}
	}
	return Command{}, false
}

// restartRequested reports whether an operator requested a restart and the server is running or unresponsive.
func (v *View) restartRequested() bool {
	_, requested := v.command(CommandRestart)
	return requested && (v.Local.Server == ServerRunning || v.Local.Server == ServerUnresponsive)
}

func restartForOperator(v *View) Plan {
	c, _ := v.command(CommandRestart)
	return do("an operator requested a restart", RestartServer{Command: c.ID})
}
