package api

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// AddressesQuery reduces GET /cluster to the members' names, roles and addresses. It never needs a login, because
// proxies hold no secret.
const AddressesQuery = "only=addresses"

// ClusterDocument is the body of GET /cluster (rows ).
type ClusterDocument struct {
	Members             []ClusterMember      `json:"members"`
	Pause               bool                 `json:"pause,omitempty"`
	ScheduledSwitchover *ScheduledSwitchover `json:"scheduled_switchover,omitempty"`
	Scope               string               `json:"scope"`
}

// ScheduledSwitchover is the scheduled_switchover field of GET /cluster (row R-070).
type ScheduledSwitchover struct {
	At   string `json:"at"`
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
}

// ClusterMember is one member in GET /cluster. A lag is a number of bytes or the string "unknown" (row R-068), and nil
// for the leader.
type ClusterMember struct {
	Name                 string           `json:"name"`
	Role                 string           `json:"role"`
	State                string           `json:"state"`
	APIURL               *string          `json:"api_url"`
	Host                 string           `json:"host,omitempty"`
	Port                 int              `json:"port,omitempty"`
	Timeline             pgstate.Timeline `json:"timeline,omitempty"`
	PendingRestart       bool             `json:"pending_restart,omitempty"`
	PendingRestartReason json.RawMessage  `json:"pending_restart_reason,omitempty"`
	ScheduledRestart     json.RawMessage  `json:"scheduled_restart,omitempty"`
	Tags                 json.RawMessage  `json:"tags,omitempty"`
	ReceiveLSN           string           `json:"receive_lsn,omitempty"`
	ReceiveLag           any              `json:"receive_lag,omitempty"`
	ReplayLSN            string           `json:"replay_lsn,omitempty"`
	ReplayLag            any              `json:"replay_lag,omitempty"`
	LSN                  string           `json:"lsn,omitempty"`
	Lag                  any              `json:"lag,omitempty"`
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

// ClusterRole returns a member's role as shown in GET /cluster (row R-064).
func ClusterRole(v ClusterView, m election.Member) string {
	owner := v.Cluster.Leader.Present && v.Cluster.Leader.Name == m.Name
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
