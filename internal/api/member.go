package api

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// MemberStatus describes a member of a cluster. Its JSON form is documented output of pghactl
// (docs/reference/pghactl-output.md). GET /cluster has the same facts in Patroni's format.
type MemberStatus struct {
	Name             string                      `json:"name"`
	Host             string                      `json:"host,omitempty"`
	Port             int                         `json:"port,omitempty"`
	Role             string                      `json:"role"`
	State            string                      `json:"state"`
	Timeline         pgstate.Timeline            `json:"timeline,omitempty"`
	LSN              string                      `json:"lsn,omitempty"`
	ReceiveLSN       string                      `json:"receive_lsn,omitempty"`
	ReceiveLag       *uint64                     `json:"receive_lag_bytes,omitempty"`
	ReplayLSN        string                      `json:"replay_lsn,omitempty"`
	ReplayLag        *uint64                     `json:"replay_lag_bytes,omitempty"`
	PendingRestart   bool                        `json:"pending_restart,omitempty"`
	PendingReason    map[string]pgoptions.Change `json:"pending_restart_reason,omitempty"`
	ScheduledRestart *RestartSchedule            `json:"scheduled_restart,omitempty"`
	Tags             map[string]any              `json:"tags,omitempty"`
	Upstream         string                      `json:"upstream,omitempty"`
	Degraded         []string                    `json:"degraded,omitempty"`
	APIURL           string                      `json:"api_url,omitempty"`
	Version          string                      `json:"version,omitempty"`
	PghaVersion      string                      `json:"pgha_version,omitempty"`
	// PostgreSQLVersion, such as "15.4", is set only by admin.Client.AddVersions.
	PostgreSQLVersion string `json:"postgresql_version,omitempty"`
	// NotResponding is true if the agent did not respond. The other fields are then what it published last.
	NotResponding bool `json:"not_responding,omitempty"`
	// FailoverInSeconds is the longest time until a leader that does not respond loses its key, or zero if no failover
	// would follow.
	FailoverInSeconds int `json:"failover_in_seconds,omitempty"`
}

// RestartSchedule is the part of a ScheduledRestart that pghactl shows.
type RestartSchedule struct {
	Schedule        string `json:"schedule"` // ISO 8601
	Role            string `json:"role,omitempty"`
	PostgresVersion string `json:"postgres_version,omitempty"`
	RestartPending  bool   `json:"restart_pending,omitempty"`
}

// DescribeMember returns the status of m, without the fields that election.Member lacks. Lag is measured against the
// leader's last published position, as in failover decisions.
func DescribeMember(v ClusterView, m election.Member) MemberStatus {
	s := MemberStatus{
		Name: m.Name, Role: ClusterRole(v, m), State: ClusterState(v, m), Timeline: m.Timeline,
		PendingRestart: m.PendingRestart, Upstream: m.Upstream,
		APIURL: m.APIURL, Version: m.Version, PghaVersion: m.PghaVersion,
	}
	if u, err := url.Parse(m.ConnURL); err == nil {
		s.Host = u.Hostname()
		if port, err := strconv.Atoi(u.Port()); err == nil {
			s.Port = port
		}
	}
	if m.Degraded != "" {
		s.Degraded = slices.Compact(strings.Split(m.Degraded, ","))
	}
	if m.XlogLocation != 0 {
		s.LSN = m.XlogLocation.String()
	}
	if v.IsLeader(m) {
		return s
	}
	receive, replay := m.ReceiveLSN, m.ReplayLSN
	if receive == 0 && replay == 0 { // the member publishes only xlog_location (row L-14)
		if m.ReplicationState == "streaming" {
			receive = m.XlogLocation
		} else {
			replay = m.XlogLocation
		}
	}
	s.ReceiveLSN, s.ReceiveLag = positionAndLag(v.Cluster.Status.Optime, receive)
	s.ReplayLSN, s.ReplayLag = positionAndLag(v.Cluster.Status.Optime, replay)
	return s
}

// positionAndLag returns the zero value for whatever is unknown.
func positionAndLag(leader, local pgstate.LSN) (string, *uint64) {
	switch {
	case local == 0:
		return "", nil
	case leader == 0:
		return local.String(), nil
	}
	return local.String(), new(pgstate.Behind(leader, local))
}

// ClusterState returns the state to display for m (row R-065). For a running standby it is the replication state.
func ClusterState(v ClusterView, m election.Member) string {
	if !v.IsLeader(m) && m.ReplicationState != "" {
		return m.ReplicationState
	}
	return string(m.State)
}

// ClusterRole returns a member's role as shown in GET /cluster (row R-064).
func ClusterRole(v ClusterView, m election.Member) string {
	owner := v.IsLeader(m)
	switch {
	case owner && v.StandbyCluster && m.Role != RolePrimary:
		return RoleStandbyLeader
	case owner:
		return "leader"
	case v.SynchronousMode == "" || v.Cluster.Sync.Leader == "":
		return RoleReplica
	}
	switch {
	case !InSync(v.Cluster.Sync, m.Name):
		return RoleReplica
	case v.SynchronousMode == "quorum":
		return "quorum_standby"
	default:
		return "sync_standby"
	}
}

// InSync reports whether the sync key lists the member as a synchronous standby, ignoring case (row D-58). While the
// set of voters changes, that list is empty so that Patroni does not rely on it. A member then counts if it is in both
// the old and the new set.
func InSync(s election.SyncState, name string) bool {
	same := func(other string) bool { return strings.EqualFold(other, name) }
	if s.Leader == "" || same(s.Leader) {
		return false
	}
	if len(s.Standbys) > 0 || s.QuorumConfig == nil || len(s.QuorumConfig.Sets) < 2 {
		return slices.ContainsFunc(s.Standbys, same)
	}
	for _, set := range s.QuorumConfig.Sets {
		if !slices.ContainsFunc(set.Voters, func(v pgstate.Voter) bool { return same(v.Name) }) {
			return false
		}
	}
	return true
}
