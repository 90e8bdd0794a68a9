package election

import (
	"slices"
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
	// Servers is pgha.servers, or zero if the cluster does not count its servers.
	Servers int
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
	// (docs/development/proofs.md, hazard 15). It is zero if there is no promise.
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

// Probe is one member's response. Responded is false if there was none from its server.
type Probe struct {
	Name      string
	Responded bool
	// Missed is true if not even the member's agent replied.
	Missed bool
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

// DataState classifies the content of the data directory.
type DataState uint8

// Data directory states. Only DataEmpty and DataPartial may be overwritten without checking for data loss.
const (
	DataUnknown    DataState = iota
	DataEmpty                // missing or empty
	DataCluster              // a PostgreSQL cluster
	DataPartial              // an unfinished clone or rewind by pgha; must never be started
	DataForeign              // files that are not a PostgreSQL cluster
	DataUnreadable           // exists but cannot be read
)

// ServerState is the state of the local PostgreSQL server.
type ServerState uint8

// Server states. ServerDown means that no server process is left, which is more than the exit of the postmaster
// (docs/development/proofs.md, hazard 7).
const (
	ServerUnknown      ServerState = iota
	ServerDown                     // proven to have no process left
	ServerDying                    // the postmaster has exited or is exiting; other processes may remain
	ServerStarting                 // does not accept connections yet
	ServerRunning                  // responds to queries
	ServerUnresponsive             // the postmaster exists but does not respond
)

// Divergence is the relation of the local timeline history to the leader's.
type Divergence uint8

// Results of a history comparison.
const (
	DivergenceUnknown     Divergence = iota
	DivergenceNone                   // can stream without changes
	DivergenceRewind                 // diverged; pg_rewind can repair it
	DivergenceClone                  // needs a clone: same timeline ID with another history, or WAL was removed
	DivergenceOtherSystem            // different system identifier
	DivergenceIncomplete             // can stream after it has discarded an incomplete WAL record, which needs a restart
)

// Local is the observed state of the local server and its data directory.
type Local struct {
	Data       DataState
	DataDetail string // human-readable detail for reasons
	// OfCluster is true if the unfinished data (DataPartial) is a clone, which implies that the cluster exists
	// elsewhere.
	OfCluster bool
	// NewCluster is true if the unfinished data is a new cluster. Both are false after an interrupted removal.
	NewCluster bool
	// Members lists the other members that had data when this member last observed a leader. It is nil if unknown.
	Members  []string
	SystemID string

	// At is the time of the observation.
	At     Instant
	Server ServerState
	Since  Instant // when the server entered this state
	Role   pgstate.Role
	// Signal is true if standby.signal exists, so that the server would start as a standby.
	Signal bool
	// CleanShutdown is Yes if the state in pg_control is "shut down", and No for any other state.
	CleanShutdown pgstate.Tristate
	Timeline      pgstate.Timeline
	// LSN is the flush position of a primary, max(received, replayed) of a standby, or the position in pg_control if
	// the server is down.
	LSN pgstate.LSN
	// Checkpoint is the start of the last checkpoint or restartpoint in pg_control. It is zero while the server
	// responds.
	Checkpoint pgstate.LSN
	// ReplayLag is the number of bytes of WAL that a running standby has received but not replayed.
	ReplayLag uint64
	// PromotedWithoutLeader is true if the server was observed to become a primary while there was no leader.
	PromotedWithoutLeader bool
	// WALEnd is the end of the WAL on disk while the server is down, starting, or replaying local WAL as a standby. It
	// is zero if unknown.
	WALEnd pgstate.LSN
	// Upstream is the member that the configuration files point to, or empty.
	Upstream        string
	UpstreamConnURL string
	Streaming       bool
	// StreamSilence is how long the observations have shown no new message from the upstream. A receiver with a long
	// wal_receiver_timeout keeps Streaming for that long after its connection has died.
	StreamSilence time.Duration
	// Restarted is true if this standby has not caught up with an upstream since its server started. If its WAL is
	// damaged, it then has less than it once acknowledged.
	Restarted bool
	// FailedUpstream is the last standby from which this one could not stream, and the time of that failure.
	FailedUpstream MemberSince
	// Sessions and Crashes record whether the server refuses new sessions or crashes repeatedly.
	Sessions Sessions
	Crashes  Crashes
	// Libraries and StreamFailure record the faults of the running server that a restart may repair.
	Libraries     Libraries
	StreamFailure StreamFailure
	// Stall and Resigned record whether the primary makes no progress, and whether this member has resigned for that
	// reason.
	Stall    Stall
	Resigned Resignation
	// DiskTests records the test writes during a stall of the leader.
	DiskTests DiskTests
	// StreamingLostAt is when streaming was last observed to stop. It is zero while streaming and if streaming never
	// started.
	StreamingLostAt Instant
	// Divergence is the result of the comparison made at DivergedAt with the holder of leader key revision
	// DivergenceFor.
	Divergence       Divergence
	DivergedAt       Instant
	DivergenceFor    int64
	DivergenceDetail string
	LostBytes        uint64
	// DivergedCommits is true if the WAL that the leader lacks has a commit, or may have one.
	DivergedCommits bool
	// IncompleteAt is the position of the record for DivergenceIncomplete.
	IncompleteAt pgstate.LSN
	// Remote is the result of the comparison with the remote cluster, if one was made.
	Remote RemoteComparison
	// Walsenders lists the standbys connected to this primary, by application name.
	Walsenders []Walsender
	// AmbiguousNames lists members whose name is also used by an unknown standby that PostgreSQL cannot distinguish
	// from them. That standby could acknowledge commits in their place.
	AmbiguousNames []string
	// Streamed records when each standby was last observed streaming from this primary, sorted by name. Disconnected
	// standbys stay in the list.
	Streamed []Streamed
	// PendingRestart is true if a changed parameter takes effect only after a restart.
	PendingRestart bool
	// InsufficientSettings names the parameters for which PostgreSQL has paused recovery on this standby. Their values
	// are higher on the primary, and raising them requires a restart.
	InsufficientSettings string
	// ShuttingDown is true if the server responds although it has begun to shut down, as in a smart shutdown.
	ShuttingDown bool
	// Isolated is true if the server admits no clients, because it was started to confirm a failure.
	Isolated bool
	// StrayTarget is true if this standby may wait for WAL of a timeline whose history file has been removed since.
	StrayTarget bool
	// ConfigRev is the revision of the dynamic configuration that was last written to the files.
	ConfigRev int64
	// Slots lists the replication slots, sorted by name. The slice is immutable.
	Slots      []pgstate.Slot
	SlotsKnown bool
	// SlotsCreated names the local slots that exist because the configuration requested them, regardless of which
	// program created them (see SlotsToAdopt).
	SlotsCreated []string
	// SlotsCopied names the undeclared logical slots that are copies of the leader's while this server is a standby.
	SlotsCopied []string
	// LogicalSlots describes the lasting logical slots of the leader's primary.
	LogicalSlots []pgstate.LogicalSlot
	// SlotsMissed names the slots that the previous leader had and this one lacks.
	SlotsMissed []string
	// SlotsAdvancedAt is when slots were last advanced.
	SlotsAdvancedAt Instant
	// Redo is the redo point of the last checkpoint. The server always retains WAL from there on.
	Redo pgstate.LSN
	// WALSpace is measured only while a slot retains WAL. Its Segment remains known afterwards.
	WALSpace pgstate.WALSpace
	// SlotsMoved is true if the leader's slots differ from their published state.
	SlotsMoved bool
	// SlotsMissingSince is when this standby became due to restart for a logical slot, or zero.
	SlotsMissingSince Instant
	// RestoringSince is the time of the first of the consecutive observations that found restore_command running and
	// replay at the same position. It is zero if the last observation found no restore_command.
	RestoringSince Instant
	// UsedTimeline is the highest timeline beyond the cluster's that has a history file in pg_wal or in the archive, or
	// zero. It comes from a restored copy or a manual promotion.
	UsedTimeline pgstate.Timeline
	// DataID identifies this instance of the data. It is random, and every clone and rewind replaces it.
	DataID string
	// Damage describes the evidence of damaged pages in the data. It is empty if there is none.
	Damage string
	// Sync is the state of synchronous replication on the local server.
	Sync pgstate.LocalSync
	// Freeze is the local state of this member's freeze and vote.
	Freeze Freeze
	// Restore is the record of a point-in-time recovery that the data directory belongs to.
	Restore LocalRestore
	// Upgrade is the record of a major upgrade that the data directory belongs to.
	Upgrade LocalUpgrade
	// Reuse describes the relation files that this member has kept in a major upgrade.
	Reuse LocalReuse
	// Outdated is true if the data predates an upgrade. It selects the published state; rules use View.DataOutdated.
	Outdated bool
	// Kept is like Outdated, for View.DataKept.
	Kept bool
	// PromotedCheckpoint is Yes once pg_control shows the current timeline (row D-32). On a standby this requires a
	// restartpoint.
	PromotedCheckpoint pgstate.Tristate
}

// Walsender describes one standby from the primary's point of view.
type Walsender struct {
	Name  string
	State string
	LSN   pgstate.LSN // flush position of the standby
	// Replayed is the standby's replay position, or zero if unknown.
	Replayed pgstate.LSN
	// Applied is the standby's replay position if commits wait for replay (row H-130), and zero otherwise.
	Applied pgstate.LSN
	// SyncState is pg_stat_replication.sync_state: async, potential, sync or quorum.
	SyncState string
}

// Streamed records until when a standby may have streamed: the last observation, or the first that missed it.
type Streamed struct {
	Name string
	At   Instant
}

// After links this observation, started at the time at, to the previous one, which must not have started later. It
// carries over the start times of conditions that persist, and results obtained by other means. followedAt is when the
// upstream in the files last changed; led is true if there is a leader.
func (l *Local) After(before *Local, at, followedAt Instant, led bool) {
	l.At, l.Since = at, before.Since
	if l.Server != before.Server {
		l.Since = at
	}
	isPrimary := l.Role == pgstate.RolePrimary && l.Server == ServerRunning
	wasStandby := before.Role == pgstate.RoleStandby && before.Server == ServerRunning
	promoted := isPrimary && (before.PromotedWithoutLeader || wasStandby)
	l.PromotedWithoutLeader = !led && promoted
	switch {
	case l.Streaming:
		l.StreamingLostAt = 0
	case before.Streaming:
		l.StreamingLostAt = max(at, followedAt)
	default:
		l.StreamingLostAt = max(before.StreamingLostAt, followedAt)
	}
	l.Divergence = before.Divergence
	l.DivergenceFor = before.DivergenceFor
	l.DivergedAt = before.DivergedAt
	l.DivergenceDetail = before.DivergenceDetail
	l.LostBytes = before.LostBytes
	l.DivergedCommits = before.DivergedCommits
	l.IncompleteAt = before.IncompleteAt
	l.Remote = before.Remote
	if l.Streaming && led {
		l.Divergence = DivergenceUnknown // streaming supersedes the comparison
	}
}

// Settling reports whether the state is about to change without a notification, so that the next observation should
// follow soon. fromArchive is true if this member never streams.
func (l *Local) Settling(led, fromArchive bool) bool {
	switch l.Server {
	case ServerStarting, ServerDying, ServerUnresponsive:
		return true
	case ServerRunning:
		catchingUp := !l.Streaming || l.Restarted // a failover may wait for ttl until Restarted is seen to end
		return !led || l.Role == pgstate.RoleStandby && catchingUp && !fromArchive
	default:
		return !led
	}
}

// SyncSettling is like Settling for a primary that manages synchronous standbys: enough of them are connected, but they
// have not flushed up to the barrier yet.
func (l *Local) SyncSettling() bool {
	s := &l.Sync
	catchingUp := s.Applied && l.confirmed(1) >= s.Setting.Wait && l.confirmed(s.Barrier) < s.Setting.Wait
	return !s.Known || catchingUp
}

// confirmed counts the standbys in the applied setting that have flushed WAL up to lsn.
func (l *Local) confirmed(lsn pgstate.LSN) int {
	n := 0
	for i := range l.Walsenders {
		w := &l.Walsenders[i]
		reached := w.State == "streaming" && w.LSN >= lsn
		if l.Sync.Applied && reached && slices.Contains(l.Sync.Setting.Names, w.Name) {
			n++
		}
	}
	return n
}

func (l *Local) streams() int {
	n := 0
	for i := range l.Walsenders {
		if l.Walsenders[i].State == "streaming" {
			n++
		}
	}
	return n
}

// Differs reports whether the two observations could lead to different decisions. It ignores WAL positions, which
// change constantly and are read by the periodic decision.
func (l *Local) Differs(b *Local) bool {
	return !l.sameData(b) || !l.sameServer(b) || !l.sameReplication(b) || !l.sameSync(b)
}

func (l *Local) sameData(b *Local) bool {
	identity := l.Data == b.Data && l.SystemID == b.SystemID && l.DataID == b.DataID && l.Damage == b.Damage
	upgrade := l.Upgrade == b.Upgrade && l.Reuse == b.Reuse && l.Outdated == b.Outdated && l.Kept == b.Kept
	return identity && upgrade && l.Restore == b.Restore && l.Signal == b.Signal
}

func (l *Local) sameServer(b *Local) bool {
	state := l.Server == b.Server && l.Role == b.Role && l.PendingRestart == b.PendingRestart
	position := l.Timeline == b.Timeline && (l.LSN == 0) == (b.LSN == 0)
	mustStop := l.ShuttingDown == b.ShuttingDown && l.StrayTarget == b.StrayTarget
	faults := l.Libraries == b.Libraries && l.StreamFailure == b.StreamFailure
	return state && position && mustStop && faults && l.PromotedCheckpoint == b.PromotedCheckpoint
}

func (l *Local) sameReplication(b *Local) bool {
	receiver := l.Streaming == b.Streaming && l.Restarted == b.Restarted && l.Freeze == b.Freeze
	senders := len(l.Walsenders) == len(b.Walsenders) && l.streams() == b.streams()
	slots := slices.EqualFunc(l.Slots, b.Slots, func(x, y pgstate.Slot) bool { return x.Name == y.Name }) &&
		slices.Equal(l.LogicalSlots, b.LogicalSlots) && l.SlotsMissingSince == b.SlotsMissingSince
	return receiver && senders && slots && slices.Equal(l.AmbiguousNames, b.AmbiguousNames)
}

func (l *Local) sameSync(b *Local) bool {
	s, t := &l.Sync, &b.Sync
	setting := s.Known == t.Known && s.Foreign == t.Foreign && s.Setting.Equal(t.Setting)
	proof := s.Applied == t.Applied && s.Barrier == t.Barrier && l.confirmed(s.Barrier) == b.confirmed(t.Barrier)
	return setting && proof
}

// down reports whether no server process is left.
func (v *View) down() bool { return v.Local.Server == ServerDown }

// primary reports whether the server is running as a primary.
func (v *View) primary() bool {
	return v.Local.Server == ServerRunning && v.Local.Role == pgstate.RolePrimary
}

// standby reports whether the server is running as a standby.
func (v *View) standby() bool {
	return v.Local.Server == ServerRunning && v.Local.Role == pgstate.RoleStandby
}

// writable reports whether the server is a primary or is becoming one. A promotion in progress can complete at any
// time, on the timeline reserved when it started; in a later leader epoch that timeline ID would belong to another
// member.
func (v *View) writable() bool {
	if v.Fencer.Promoted && v.standby() {
		return true
	}
	startsAsPrimary := v.Local.Server == ServerStarting && !v.Local.Signal
	up := v.Local.Server == ServerRunning || v.Local.Server == ServerUnresponsive || startsAsPrimary
	return v.Local.Role == pgstate.RolePrimary && up
}

// knownStandby reports whether the server, in any state, is known not to be a primary.
func (v *View) knownStandby() bool {
	return v.Local.Role == pgstate.RoleStandby || v.Local.Role == pgstate.RoleUnknown && v.Local.Signal
}
