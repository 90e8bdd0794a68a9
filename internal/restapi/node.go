package restapi

import (
	"context"
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Observer is the part of the agent that health checks use. Its methods must not run SQL, call the consensus store or
// take a lock that is held during such calls. Load balancers call them hundreds of times per second, and they must
// return even when everything else is blocked.
type Observer interface {
	// State returns the last published state. It is never nil and is immutable. The zero value describes a member with
	// no information.
	State() *State
	// Now returns the local CLOCK_BOOTTIME.
	Now() election.Instant
	// LeaderUntil returns the instant until which this node may report itself as the leader, or zero if it is not the
	// leader. It is computed on each call and accounts for everything that must fail the check: ownership that was not
	// confirmed again, an unresponsive fencer, and too few responding synchronous standbys. It is compared with Now for
	// each request, so /primary fails even if the loop is hung.
	LeaderUntil() election.Instant
}

// Operator is the part of the agent that the other endpoints use. Every context has a deadline.
type Operator interface {
	// Fresh returns State after a new observation of the local server. It serves GET /patroni, whose positions peers
	// compare before they compete for the leader key. The agent merges concurrent calls into one observation, and
	// returns the last published state if that fails or ctx ends.
	Fresh(ctx context.Context) *State
	// Cluster loads the current content of the consensus store (row R-011).
	Cluster(ctx context.Context) (ClusterView, error)
	// PatchConfig merges the JSON object patch into the dynamic configuration (row R-098).
	PatchConfig(ctx context.Context, patch json.RawMessage) Reply
	// PutConfig replaces the dynamic configuration with the JSON object doc (row R-099).
	PutConfig(ctx context.Context, doc json.RawMessage) Reply
	// Switchover performs or schedules a well-formed request and waits for the outcome (rows ).
	// CancelSwitchover cancels a scheduled switchover (row R-109).
	Switchover(ctx context.Context, req SwitchoverRequest) Reply
	CancelSwitchover(ctx context.Context) Reply
	// Restart restarts PostgreSQL and waits for it, or schedules a restart (row R-101). CancelRestart cancels a
	// scheduled restart (row R-102).
	Restart(ctx context.Context, req RestartRequest) Reply
	CancelRestart(ctx context.Context) Reply
	// Reload makes the main loop reread the configuration (row R-100).
	Reload(ctx context.Context) Reply
	// Reinitialize starts a new clone of this member (row R-103).
	Reinitialize(ctx context.Context, req ReinitializeRequest) Reply
	// Failsafe responds to a primary that cannot reach the consensus store (row R-110). FailsafeAccepted means that the
	// promise not to compete for the leader key is already durable. lsn is then this member's received or replayed
	// position, or zero if unknown.
	Failsafe(ctx context.Context, req FailsafeRequest) (reply Reply, lsn pgstate.LSN)
	// CaughtUp waits until this server has received WAL up to lsn or ctx ends, and returns the received position. It is
	// woken by observations and does not poll.
	CaughtUp(ctx context.Context, lsn pgstate.LSN) (received pgstate.LSN, ok bool)
}

// HeartbeatObserver is an optional extension of Node that records which members receive its heartbeat responses (see
// getHeartbeat). Only the leader of a synchronous cluster needs it.
type HeartbeatObserver interface {
	// Heartbeat records that the member from had not voted against the leader key of the given revision at the given
	// time (local CLOCK_BOOTTIME). Unknown names must be ignored. Heartbeat must not block.
	Heartbeat(from string, revision int64, at election.Instant)
}

// DuplicateNameQuery is the query prefix, followed by its incarnation, that an agent adds to GET /patroni when it
// probes for another agent with its name. Agents that do not recognize it respond normally.
const DuplicateNameQuery = "duplicate_name="

// DuplicateNameObserver is an optional extension of Node that is notified of such probes.
type DuplicateNameObserver interface {
	// DuplicateName reports that an agent with the same name, possibly this one, sent a probe from the given host. The
	// method must not block. If it returns false, this agent yields: the response
	// is 503 and the other agent may continue.
	DuplicateName(from, incarnation string) (keepsRunning bool)
}

// Node is the HTTP server's view of the agent.
type Node interface {
	Observer
	Operator
}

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

// IsPrimary reports whether the server is out of recovery.
func (s ServerState) IsPrimary() bool { return s.Role == RolePrimary }

// The role names of row D-29 that this package uses.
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

// ReplicationRow describes one WAL sender (row R-050).
type ReplicationRow struct {
	Username        string  `json:"usename"`
	ApplicationName string  `json:"application_name"`
	ClientAddr      *string `json:"client_addr"` // nil over a Unix socket
	State           string  `json:"state"`
	SyncState       string  `json:"sync_state"`
	SyncPriority    int     `json:"sync_priority"`
}

// Decision is an entry in the history that `pghactl why` shows.
type Decision struct {
	At      time.Time `json:"at"`
	Rule    string    `json:"rule"` // stable rule ID
	Reason  string    `json:"reason"`
	Change  string    `json:"change,omitempty"` // the change that would lead to a different decision
	Actions []string  `json:"actions"`
	Result  string    `json:"result,omitempty"` // empty while in progress
}

// ClusterView holds the content of the consensus store for GET /cluster, both decoded and raw.
type ClusterView struct {
	Scope   string
	Cluster election.Cluster
	// Members holds the raw value of each members/<name> key, for the fields that only API clients use: tags, pending
	// restart reasons and schedules.
	Members         map[string]json.RawMessage
	Pause           bool
	SynchronousMode string // "", "on" or "quorum"
	StandbyCluster  bool
}

// SwitchoverRequest is a well-formed POST /switchover or /failover. Its methods return the replies.
type SwitchoverRequest election.FailoverRequest

// IsSwitchover reports whether r is a switchover, which names the leader, rather than a manual failover.
func (r SwitchoverRequest) IsSwitchover() bool { return r.Leader != "" }

// RestartRequest is a well-formed POST /restart. The zero value requests an immediate, unconditional restart.
type RestartRequest struct {
	Schedule        time.Time // zero means now
	Role            string    // primary, standby_leader, replica or empty
	PostgresVersion string    // empty means any
	Timeout         time.Duration
	RestartPending  bool
	WithoutPoolers  bool `json:",omitempty"` // leave the connection poolers alone
}

// ReinitializeRequest is a POST /reinitialize.
type ReinitializeRequest struct {
	Force      bool `json:"force,omitempty"`       // cancel the running job
	FromLeader bool `json:"from_leader,omitempty"` // clone only from the leader
	FromRemote bool `json:"from_remote,omitempty"` // a standby leader clones the remote cluster
}

// FailsafeRequest is the POST /failsafe that a primary sends when it cannot reach the consensus store (row R-110).
type FailsafeRequest struct {
	Name    string `json:"name"`
	ConnURL string `json:"conn_url"`
	APIURL  string `json:"api_url"`
	// Slots maps slot names to positions. Like Patroni, pgha sends the field even if it is empty.
	Slots map[string]pgstate.LSN `json:"slots"`
	// Extra is the pgha extension, which Patroni ignores. It is zero in a request from Patroni.
	Extra FailsafeExtra `json:"pgha"`
	// ReceivedAt is when the request arrived. A promise is counted from this time.
	ReceivedAt election.Instant `json:"-"`
}
