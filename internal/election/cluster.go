package election

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Leader is the leader key as stored (rows D-17 to D-24). The name does not prove ownership; only the mod revision that
// this agent wrote does (docs/development/proofs.md, hazards 4 and 8).
type Leader struct {
	Present     bool
	Name        string
	ModRevision int64
	Lease       LeaseID
}

// BootstrapState is the progress of the cluster's bootstrap (row D-45).
type BootstrapState uint8

// Bootstrap states. The zero value means unknown.
const (
	BootstrapUnknown BootstrapState = iota
	BootstrapNever                  // no initialize key: the cluster was never bootstrapped
	BootstrapRunning                // initialize is empty: a bootstrap is running or was interrupted
	BootstrapDone                   // initialize holds the system identifier
)

// Initialize is the decoded initialize key, together with pgha's record of the bootstrapping member.
type Initialize struct {
	State       BootstrapState
	SystemID    string // decimal; set only in BootstrapDone
	ModRevision int64
	// Runner is the member that holds the bootstrap claim under its lease. It is empty if that lease has expired or a
	// Patroni member is bootstrapping.
	Runner string
	// RunnerEver is true if a pgha member started this bootstrap. An empty Runner then means that the member died,
	// rather than that Patroni, which writes no claim, is bootstrapping.
	RunnerEver bool
}

// FailoverRequest is the decoded failover key (rows D-52 to D-55). The zero value means no request.
type FailoverRequest struct {
	Leader      string
	Candidate   string
	ScheduledAt time.Time // zero means immediately
	Requester   string    // who made the request; no rule depends on it
	// WithoutPoolers leaves connection poolers alone. No rule depends on it.
	WithoutPoolers bool
	ModRevision    int64
}

// IsZero reports whether there is no request.
func (f FailoverRequest) IsZero() bool { return f.Leader == "" && f.Candidate == "" }

// IsSwitchover reports whether the request names a leader, which distinguishes a switchover from a manual failover (row
// D-53).
func (f FailoverRequest) IsSwitchover() bool { return f.Leader != "" }

// SyncState is the decoded sync key (rows D-56 to D-61).
type SyncState struct {
	Leader      string
	Quorum      int
	Standbys    []string // sorted
	ModRevision int64
	// QuorumConfig is pgha's extension of the key. It is nil if Patroni wrote the key last, because Patroni drops the
	// field; a quorum failover is then impossible (docs/development/proofs.md, hazard 18).
	QuorumConfig *QuorumConfig
	// Waiver suspends strict mode for Leader. Patroni drops this field too.
	Waiver Waiver
}

// Active reports whether a failover must treat the cluster as synchronous (row D-57).
func (s SyncState) Active() bool { return s.Leader != "" }

// QuorumConfig defines whose votes a quorum failover needs. The leader publishes it, and the failover transaction
// compares its revision.
type QuorumConfig struct {
	// Epoch is the leader epoch in which it was published.
	Epoch uint64
	// LeaderData is the leader's data ID. That data directory may lead again without votes, unless it has lost WAL.
	LeaderData string
	// Sets lists the voter sets; a failover needs a quorum of each. There is one in the steady state, and several while
	// the set changes or until the set of a new leader epoch has all commits of the previous one
	// (docs/development/proofs.md, hazard 3). If Sets is empty, only the current leader may lead.
	Sets []VoterSet
}

// VoterSet is a set of members, with the number of them that a commit waits for and the number of votes that a failover
// needs. Wait + Quorum = len(Voters) + 1, except in an inherited set, where Wait is zero.
type VoterSet struct {
	Voters []pgstate.Voter // sorted by name
	Wait   int
	Quorum int
}

// Vote is the decoded pgha/vote/<name> key: the member is frozen and its WAL ends at LSN. The key has no lease and
// outlives the agent. Withdrawing a vote empties the key instead of deleting it, so that its revision still
// distinguishes a delayed vote from a valid one.
type Vote struct {
	Name string
	Data string
	// Epoch and LeaderRevision identify the leader epoch that the vote is against. Every transaction that starts an
	// epoch or rewrites the leader key also writes the epoch key, so LeaderRevision equals LeaderEpoch.ModRevision.
	Epoch          uint64
	LeaderRevision int64
	Timeline       pgstate.Timeline
	LSN            pgstate.LSN
	// Restarted is the voter's Local.Restarted.
	Restarted   bool
	ModRevision int64
}

// Active reports whether the key contains a vote, as opposed to the empty value that a withdrawal leaves.
func (v Vote) Active() bool { return v.LeaderRevision != 0 }

// Status is the decoded status key (rows D-62 to D-68).
type Status struct {
	Optime         pgstate.LSN
	Slots          []SlotPosition // sorted by name
	RetainSlots    []string
	UnmanagedSlots []string // the leader's slots that belong to no member, sorted
	// LogicalSlots describes those of them that are lasting logical slots, sorted by name.
	LogicalSlots []pgstate.LogicalSlot
	// Unarchived is the start of the oldest WAL segment that the leader has not archived. The archive has the WAL from
	// Inherited up to there, and may lack older WAL. Both are zero if the leader does not archive.
	Unarchived, Inherited pgstate.LSN
	Confirmed             Confirmed
	ModRevision           int64
}

// HasSlot reports whether the leader has published a position for the named slot.
func (s *Status) HasSlot(name string) bool {
	return slices.ContainsFunc(s.Slots, func(p SlotPosition) bool { return p.Name == name })
}

// SlotPosition is the published position of a replication slot.
type SlotPosition struct {
	Name string
	LSN  pgstate.LSN
}

// LeaderEpoch is the decoded pgha/epoch key. Each new leader reserves the next timeline in it, so that two members
// cannot create the same timeline ID undetected (docs/development/proofs.md, hazard 10).
type LeaderEpoch struct {
	Epoch          uint64
	Holder         string
	ParentTimeline pgstate.Timeline
	NextTimeline   pgstate.Timeline
	LSN            pgstate.LSN
	// Zone is the holder's zone when the epoch started, or empty if unknown. It outlives the holder's member key.
	Zone string
	// Lease is the lease that the leader key was attached to when the epoch started.
	Lease LeaseID
	// TTL is the granted TTL of that lease, or zero if unknown.
	TTL time.Duration
	// StatusRevision is the revision of the status key when the epoch started, or zero if unknown.
	StatusRevision int64
	// Unchecked is the last timeline that its own primary ended after a crash without the positions of enough voters,
	// or zero. Later epochs keep it (docs/development/proofs.md, hazard 30).
	Unchecked pgstate.Timeline
	// Unproven is the timeline of the last leader that restarted voters replaced without its WAL position, or zero.
	// Diverged commits up to that timeline may have been acknowledged. Later epochs keep it.
	Unproven    pgstate.Timeline
	ModRevision int64
}

// Release is the decoded pgha/release key. It records that the leader key at LeaderRevision was released after the
// server was proven down, so the successor need not wait (docs/development/proofs.md, hazard 5).
type Release struct {
	LeaderRevision int64
	Name           string
	// Checkpoint is the end of the shutdown checkpoint, or zero if the shutdown was not clean.
	Checkpoint pgstate.LSN
	Timeline   pgstate.Timeline
	Reason     string
	// Stalled is true if the leader resigned because its server was stalled.
	Stalled     bool
	ModRevision int64
}

// The values of Release.Reason after a planned stop. All others describe a fault.
const (
	ReleaseAgentStopped  = "agent stopped"
	ReleaseServerStopped = "server stopped"
)

// ShutDownCleanly reports whether the holder of the leader key with this revision released it after a clean shutdown.
func (c *Cluster) ShutDownCleanly(leaderRevision int64) bool {
	return c.Release.LeaderRevision == leaderRevision && c.Release.Checkpoint != 0
}

// Offer is the decoded pgha/offer/<name> key, by which a standby offers its lease for a handover of the leader key.
type Offer struct {
	Name        string
	Lease       LeaseID // the lease that the offer key is attached to
	Incarnation string
	// For is the revision of the leader key that the offer applies to.
	For int64
	// TTL is the granted TTL of the lease, or zero if unknown.
	TTL         time.Duration
	ModRevision int64
}

// TimelineRecord is one row of the history key (row D-70).
type TimelineRecord struct {
	Timeline  pgstate.Timeline
	Switch    pgstate.LSN
	Reason    string
	Timestamp string // ISO 8601, as stored
	NewLeader string
}

// Cluster is the decoded content of the store at one revision. Slices are sorted by name.
type Cluster struct {
	Revision    int64
	ClusterID   uint64
	Era         uint64 // changes when the store's client has detected a rollback; zero with etcd
	Leader      Leader
	Initialize  Initialize
	Members     []Member
	Failover    FailoverRequest
	Sync        SyncState
	Status      Status
	LeaderEpoch LeaderEpoch
	Release     Release
	Restore     Restore
	Upgrade     Upgrade
	Offers      []Offer
	Votes       []Vote
	History     []TimelineRecord
	HistorySeen bool // the key exists
	HistoryRev  int64
	Failsafe    []FailsafeMember
	FailsafeRev int64
	// ConfigRev is the revision of the config key, or zero if it is absent or invalid. Its content is omitted.
	ConfigRev int64
}

// FailsafeMember is one entry of the failsafe key (row D-72).
type FailsafeMember struct {
	Name   string
	APIURL string
}

// Member returns the member with the given name.
func (c *Cluster) Member(name string) (Member, bool) {
	if m := c.member(name); m != nil {
		return *m, true
	}
	return Member{}, false
}

// member is like Member but avoids the copy. It returns nil if there is no such member.
func (c *Cluster) member(name string) *Member {
	for i := range c.Members {
		if c.Members[i].Name == name {
			return &c.Members[i]
		}
	}
	return nil
}

// Vote returns the vote of the named member.
func (c *Cluster) Vote(name string) (Vote, bool) {
	for i := range c.Votes {
		if c.Votes[i].Name == name {
			return c.Votes[i], true
		}
	}
	return Vote{}, false
}

// Offer returns the offer of the named member.
func (c *Cluster) Offer(name string) (Offer, bool) {
	for _, o := range c.Offers {
		if o.Name == name {
			return o, true
		}
	}
	return Offer{}, false
}

// KnownNames returns the names of the registered members and of those in the sync key, whose agents may be down. A name
// may occur more than once.
func (c *Cluster) KnownNames() []string {
	names := slices.Clone(c.Sync.Standbys)
	for i := range c.Members {
		names = append(names, c.Members[i].Name)
	}
	if q := c.Sync.QuorumConfig; q != nil {
		for _, set := range q.Sets {
			for _, voter := range set.Voters {
				names = append(names, voter.Name)
			}
		}
	}
	return names
}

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
	Node             string // Kubernetes node; empty if unknown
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
	// Copies lists, separated by commas, the IDs of the logical slots of which this standby has a ready copy, and the
	// names of the copies that it has yet to drop.
	Copies string
	// RefusesSessions is true if a fault of the running server prevents new sessions.
	RefusesSessions bool
	// Behind is true if this standby is delayed, paused or too far behind to serve reads.
	Behind bool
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
