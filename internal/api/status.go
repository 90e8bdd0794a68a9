package api

import (
	"encoding/json"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Status is the body of health checks and of GET /patroni (rows ), followed by the pgha extension.
// Clients decode it too. A missing or malformed field is then zero, as is Pgha for a Patroni member.
type Status struct {
	State               election.MemberState        `json:"state"`
	PostmasterStartTime string                      `json:"postmaster_start_time,omitempty"`
	Role                string                      `json:"role"`
	ServerVersion       int                         `json:"server_version,omitempty"`
	Xlog                Position                    `json:"xlog,omitzero"`
	SyncStandby         bool                        `json:"sync_standby,omitempty"`
	QuorumStandby       bool                        `json:"quorum_standby,omitempty"`
	Timeline            pgstate.Timeline            `json:"timeline,omitempty"`
	ReplicationState    string                      `json:"replication_state,omitempty"`
	Replication         []ReplicationRow            `json:"replication,omitempty"`
	Pause               bool                        `json:"pause,omitempty"`
	ClusterUnlocked     bool                        `json:"cluster_unlocked,omitempty"`
	FailsafeActive      bool                        `json:"failsafe_mode_is_active,omitempty"`
	DCSLastSeen         int64                       `json:"dcs_last_seen"`
	Tags                map[string]any              `json:"tags,omitempty"`
	SystemID            string                      `json:"database_system_identifier,omitempty"`
	PendingRestart      bool                        `json:"pending_restart,omitempty"`
	PendingReason       map[string]pgoptions.Change `json:"pending_restart_reason,omitempty"`
	Patroni             Identity                    `json:"patroni"`
	ScheduledRestart    *ScheduledRestart           `json:"scheduled_restart,omitempty"`
	WatchdogFailed      bool                        `json:"watchdog_failed,omitempty"`
	Pgha                PghaStatus                  `json:"pgha,omitzero"`
}

// AsCandidate returns the fields that determine whether the member would become the leader. A pgha member sets
// watchdog_failed whenever it is not eligible for an automatic failover, so the flag is honored only for Patroni.
func (s Status) AsCandidate() election.CandidateStatus {
	noFailover, _ := s.Tags["nofailover"].(bool)
	return election.CandidateStatus{
		Running: s.Xlog.Known, Primary: s.Role == RolePrimary, NoFailover: noFailover,
		WatchdogFailed:    s.WatchdogFailed && s.Pgha.Version == "",
		RefusesSwitchover: s.Pgha.RefusesSwitchover, RefusesFailover: s.Pgha.RefusesFailover,
	}
}

// Position holds the WAL position of a primary, or those of a standby (row R-045).
type Position struct {
	// Known is true if the member's PostgreSQL responded. Otherwise the agent is alive, but it is not a candidate.
	Known   bool `json:"-"`
	Primary bool `json:"-"` // only Location is encoded; not set by decoding

	Location          pgstate.LSN `json:"location,omitempty"`
	Received          pgstate.LSN `json:"received_location"`
	Replayed          pgstate.LSN `json:"replayed_location"`
	ReplayedTimestamp *string     `json:"replayed_timestamp"`
	Paused            bool        `json:"paused"`
}

// MarshalJSON encodes only the fields of the server's role.
func (p Position) MarshalJSON() ([]byte, error) {
	type plain Position
	if p.Primary {
		return json.Marshal(map[string]pgstate.LSN{"location": p.Location})
	}
	return json.Marshal(plain(p))
}

// UnmarshalJSON treats anything but an object as an unknown position.
func (p *Position) UnmarshalJSON(data []byte) error {
	type plain Position
	p.Known = DecodeObject(data, (*plain)(p))
	return nil
}

// Identity names a member and its Patroni version.
type Identity struct {
	Version string `json:"version"`
	Scope   string `json:"scope"`
	Name    string `json:"name"`
}

// ScheduledRestart is the scheduled_restart field of Status.
type ScheduledRestart struct {
	Schedule        string `json:"schedule"`
	Role            string `json:"role,omitempty"`
	PostgresVersion string `json:"postgres_version,omitempty"`
	Timeout         int64  `json:"timeout,omitempty"`
	RestartPending  bool   `json:"restart_pending,omitempty"`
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

// PghaStatus holds the fields that pgha members exchange in addition to Patroni's. Only GET /patroni includes it,
// because its ages would make every health check body different. See State and ServerState for the fields.
type PghaStatus struct {
	Version         string      `json:"version"`
	Incarnation     string      `json:"incarnation,omitempty"`
	DataIncarnation string      `json:"data_incarnation,omitempty"`
	Epoch           uint64      `json:"epoch,omitempty"`
	Leader          string      `json:"leader,omitempty"` // according to this member's valid view
	LeaderRemaining int64       `json:"leader_remaining_ms,omitempty"`
	Writable        string      `json:"writable"` // yes, no, unknown
	ObservedAge     int64       `json:"observed_age_ms"`
	UpstreamAge     *int64      `json:"upstream_age_ms,omitempty"`
	LatestEnd       pgstate.LSN `json:"latest_end,omitempty"`
	ReplayingWAL    bool        `json:"replaying_wal,omitempty"`
	LostLeader      int64       `json:"lost_leader,omitempty"`
	Frozen          *Freeze     `json:"frozen,omitempty"`
	PromiseMS       int64       `json:"promise_remaining_ms,omitempty"`
	Job             Job         `json:"job,omitzero"`
	Rule            string      `json:"rule,omitempty"`
	ConfigRevision  int64       `json:"config_revision,omitempty"`
	// The reasons why this member would reject a request to become the leader. Omitted if it would accept.
	RefusesSwitchover string           `json:"refuses_switchover,omitempty"`
	RefusesFailover   string           `json:"refuses_failover,omitempty"`
	Timeline          pgstate.Timeline `json:"timeline,omitempty"` // known even if the server does not respond
	Pending           PendingCandidate `json:"eligible_soon,omitzero"`
}

// PendingCandidate is election.PendingCandidate with its JSON form.
type PendingCandidate struct {
	Expected bool             `json:"-"` // true if the object is present
	Timeline pgstate.Timeline `json:"timeline,omitempty"`
	LSN      pgstate.LSN      `json:"location,omitempty"`
}

// UnmarshalJSON treats anything but an object as absent.
func (p *PendingCandidate) UnmarshalJSON(data []byte) error {
	type plain PendingCandidate
	p.Expected = DecodeObject(data, (*plain)(p))
	return nil
}

// Freeze describes the freeze of a member that has voted or is about to. Epoch and LeaderRevision identify the leader
// epoch that it is directed against.
type Freeze struct {
	Epoch          uint64           `json:"epoch"`
	LeaderRevision int64            `json:"leader_revision"`
	Since          election.Instant `json:"-"`
	AgeMS          int64            `json:"age_ms"`
	Proven         bool             `json:"proven"` // no more WAL can arrive: it ends at Timeline and LSN
	Voted          bool             `json:"voted"`  // the vote is in the consensus store
	Timeline       pgstate.Timeline `json:"timeline,omitempty"`
	LSN            pgstate.LSN      `json:"lsn,omitempty"`
}

// Job describes a member's long-running job.
type Job struct {
	Kind     election.JobKind `json:"kind"`
	Detail   string           `json:"detail,omitempty"`
	Step     string           `json:"step,omitempty"` // what the job is waiting for, if it reports that
	Started  election.Instant `json:"-"`
	AgeMS    int64            `json:"age_ms"`
	Done     int64            `json:"done_bytes"`
	Total    int64            `json:"total_bytes,omitempty"` // zero if unknown, like the following fields
	Rate     float64          `json:"bytes_per_second,omitempty"`
	ETAMS    int64            `json:"eta_ms,omitempty"`
	Progress float64          `json:"progress,omitempty"` // 0 to 1
}

// DuplicateNameQuery is the query prefix, followed by its incarnation, that an agent adds to GET /patroni when it
// probes for another agent with its name. Agents that do not recognize it respond normally.
const DuplicateNameQuery = "duplicate_name="
