package api

import (
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// State is the immutable value that an agent publishes about itself. Its maps and slices are shared between the
// publisher and the readers and must not be modified. Parts that have a JSON form are sent as they are, except
// that each response computes their ages and remaining times from their instants.
type State struct {
	// Superseded is closed when a newer State has been published. If it is nil, readers must poll.
	Superseded <-chan struct{} `json:"-"`

	Name        string // member name
	Scope       string // cluster name
	Version     string // Patroni-compatible version (row D-30), such as "4.1.4"
	PghaVersion string
	Deployment  Deployment
	Incarnation string // changes on each start of the agent
	Epoch       uint64 // latest known leader epoch, or zero
	// LeaderRevision is the revision of the leader key for which this agent holds a leader lease, or zero.
	LeaderRevision int64
	// LostLeader is the revision of the leader key whose holder this member cannot reach, or zero. Another voter that
	// cannot reach it either may freeze.
	LostLeader int64
	// Resigned is true while this member gives up the leader key of a stalled server, or is named in a leader key with
	// which it cannot lead.
	Resigned bool
	// Successions lists the consensus stores that the cluster has left.
	Successions []election.Succession
	// Store identifies the consensus store that this member uses. It is zero if that is unknown or has a successor.
	Store election.StoreID

	Server      ServerState
	Replication []ReplicationRow
	// Tags are the effective tags as published (row C-129), including custom tags.
	Tags             map[string]any
	NoLoadBalance    bool
	FailoverPriority int // effective value; zero or less with nofailover

	// AvoidsReads is true if queries may return wrong results, and a sound member can serve read-only clients.
	AvoidsReads bool
	// Lag is nil unless the server is a standby with a known position.
	Lag       *Lag
	Freshness Freshness

	// ViewUntil is when the last loaded cluster view expires: its load time plus ttl (row D-14).
	ViewUntil election.Instant
	View      ViewState
	// OutageSince is the estimated time since which the cluster has had no running leader, or zero if it has one.
	OutageSince election.Instant

	Pause bool // last known pause mode
	// PauseConfirmedUntil is the end of the other members' last confirmation that the cluster is still paused. Only a
	// primary that cannot reach the store requests one.
	PauseConfirmedUntil election.Instant
	DCSLastSeen         time.Time
	// FailsafeUntil is the instant until which failsafe mode is active on this member: the last ping or confirmation
	// plus ttl (row R-053).
	FailsafeUntil  election.Instant
	WatchdogFailed bool // row R-060: this standby cannot become the leader now
	// RefusesSwitchover and RefusesFailover are the reasons why this standby would reject a switchover or a manual
	// failover that names it. Empty means that it would accept.
	RefusesSwitchover, RefusesFailover string
	// Pending describes why other members may have to wait for this one before they elect a leader.
	Pending election.PendingCandidate

	// ConfigRevision is the revision of the dynamic configuration that PostgreSQL has loaded and that PendingRestart
	// accounts for. It is zero while the files have to be rewritten or reloaded.
	ConfigRevision       int64
	PendingRestart       bool
	PendingRestartReason map[string]pgoptions.Change
	ScheduledRestart     *RestartRequest

	TTL, FailoverTimeout time.Duration
	// NextLoop is the latest time for the next run of the main loop. /liveness compares it with Now.
	NextLoop election.Instant

	Fencer    FencerState
	Sync      SyncState
	Counters  Counters
	Job       *Job       // the running local job, or nil
	Decisions []Decision // bounded history, newest last
	Loop      LoopState
	Tasks     []Task
}

// ForHealthChecks returns a copy of st without the parts that health checks do not use. It can be encoded as JSON.
func (st *State) ForHealthChecks() State {
	c := *st
	c.Tags = EncodableTags(st.Tags)
	c.Decisions = nil
	c.Tasks = nil
	c.Loop = LoopState{}
	c.View.Config = nil
	c.View.History = nil
	c.View.Failsafe = nil
	c.View.Members, c.View.Departed = nil, nil
	return c
}

// Freshness is the fitness of a standby for pgha's read ports, which use held checks.
type Freshness int

// The values of Freshness, from the best to the worst.
const (
	Current Freshness = iota
	Lagging           // gets no new connections
	Stale             // also loses its sessions
)

// ServerState is the last observed state of the local PostgreSQL server.
type ServerState struct {
	ObservedAt election.Instant
	State      election.MemberState
	// Role is the role of row R-043. It comes from the server if that responds, and from the agent's memory otherwise.
	Role string
	// Responding is true if the server responded to the last observation. The fields from here to ReplicationState are
	// reported only in that case.
	Responding bool
	// Writable is Yes if the server was last observed out of recovery and accepting connections, and No if it was down
	// or in recovery. /primary fails only on No.
	Writable  pgstate.Tristate
	StartTime time.Time // of the postmaster
	Version   int       // such as 150004
	Timeline  pgstate.Timeline
	// Location is the WAL write position of a primary.
	Location pgstate.LSN
	// Received and Replayed are the WAL positions of a standby (row R-045).
	Received, Replayed pgstate.LSN
	ReplayedTimestamp  time.Time // zero if none
	ReplayPaused       bool
	// ReplayDelayed is true with a recovery_min_apply_delay. WaitsForWAL is true if all complete records are replayed.
	ReplayDelayed, WaitsForWAL bool
	// ReplayingWAL is true while a newly started standby is still reading WAL that it received earlier. It may then be
	// further ahead than its positions indicate.
	ReplayingWAL bool
	// Cascades is true if the upstream is not the last known leader.
	Cascades bool
	// LatestEnd is the upstream's position as last reported to the WAL receiver, or zero.
	LatestEnd        pgstate.LSN
	ReplicationState string // "streaming", "in archive recovery" or empty
	SystemID         string // decimal, empty if unknown
	// DataIncarnation identifies this data directory. It changes with each clone or rewind.
	DataIncarnation string
	// UpstreamSeen is the time of this standby's last contact with the primary (a WAL receiver message or a probe), or
	// zero.
	UpstreamSeen election.Instant
	// RefusesSessions is true if a fault of the running server prevents new sessions.
	RefusesSessions bool
	// Frozen describes the freeze of a member that has stopped receiving WAL in order to vote, or is nil.
	Frozen *Freeze
	// Slots are the replication slots of a responding server.
	Slots []pgstate.Slot
}

// ReceivedOrReplayed returns the received position of row R-045, or the replayed one if the standby has never streamed.
func (s ServerState) ReceivedOrReplayed() pgstate.LSN {
	if s.Received == 0 {
		return s.Replayed
	}
	return s.Received
}

// IsPrimary reports whether the server is out of recovery.
func (s ServerState) IsPrimary() bool { return s.Role == RolePrimary }

// The role names of row D-29 that the API uses.
const (
	RolePrimary       = "primary"
	RoleReplica       = "replica"
	RoleStandbyLeader = "standby_leader"
)

// ViewState is the content of the last loaded cluster view. It is valid until State.ViewUntil.
type ViewState struct {
	// RequireLogin is pgha.require_login.
	RequireLogin bool

	Leader       string      // name in the leader key, or empty
	LeaderOptime pgstate.LSN // row D-63
	// SyncStandby and QuorumStandby are true if this member is listed in /sync, in mode "on" or "quorum" respectively.
	SyncStandby, QuorumStandby bool
	StandbyCluster             bool // a standby cluster is configured
	// MaximumLag is maximum_lag_on_failover in bytes.
	MaximumLag      int64
	FailsafeMode    bool // failsafe_mode is on
	FailsafeMember  bool // this member is listed in /failsafe
	MemberAPIURLs   []string
	Config          json.RawMessage // as stored, nil if missing or not an object
	History         json.RawMessage // as stored, nil if missing
	Failsafe        json.RawMessage // as stored, nil if missing
	SynchronousMode string          // "", "on" or "quorum"
	// Members are the registered members. Departed are those whose keys disappeared within member_slots_ttl.
	Members  []election.Member
	Departed []election.DepartedMember
}

// Counters count events since the agent started.
type Counters struct {
	VotesCast        uint64
	Freezes          uint64
	AbandonedFreezes uint64 // ended without a leader change
	QuorumFailovers  uint64 // won by this member
	// FailsafeRoundsOK and FailsafeRoundsFailed count the rounds of failsafe requests of a leader that cannot reach the
	// store.
	FailsafeRoundsOK, FailsafeRoundsFailed uint64
	PromisesGiven                          uint64 // to such a leader
}

// BalancerUsage describes how load balancers use this server. Its source has no credentials, so a wait for it must be
// bounded.
type BalancerUsage struct {
	// Routing is true if a load balancer still sends new connections here.
	Routing bool
	// Sessions is the number of open sessions. It may be too low unless Counted is true.
	Sessions int
	Counted  bool
}
