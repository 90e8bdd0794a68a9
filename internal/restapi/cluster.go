package restapi

import (
	"bytes"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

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

const unknown = "unknown"

// DescribeCluster converts the store's content to the body of GET /cluster.
func DescribeCluster(v ClusterView) ClusterDocument {
	c := v.Cluster
	doc := ClusterDocument{Members: []ClusterMember{}, Pause: v.Pause, Scope: v.Scope}
	for _, m := range c.Members {
		doc.Members = append(doc.Members, describeMember(v, m))
	}
	slices.SortFunc(doc.Members, func(a, b ClusterMember) int { return strings.Compare(a.Name, b.Name) })
	if f := c.Failover; !f.IsZero() && !f.ScheduledAt.IsZero() {
		doc.ScheduledSwitchover = &ScheduledSwitchover{
			At: ISOTime(f.ScheduledAt), From: f.Leader, To: f.Candidate,
		}
	}
	return doc
}

func describeMember(v ClusterView, m election.Member) ClusterMember {
	owner := v.Cluster.Leader.Present && v.Cluster.Leader.Name == m.Name
	d := ClusterMember{
		Name: m.Name, Role: ClusterRole(v, m), State: string(m.State),
		Timeline: m.Timeline, PendingRestart: m.PendingRestart,
	}
	if m.APIURL != "" {
		d.APIURL = &m.APIURL
	}
	if d.Role != "leader" && m.ReplicationState != "" {
		d.State = m.ReplicationState
	}
	if u, err := url.Parse(m.ConnURL); err == nil && u.Hostname() != "" {
		d.Host, d.Port = u.Hostname(), 5432
		if p, err := strconv.Atoi(u.Port()); err == nil {
			d.Port = p
		}
	}
	var raw struct {
		Reason    json.RawMessage `json:"pending_restart_reason"`
		Scheduled json.RawMessage `json:"scheduled_restart"`
		Tags      json.RawMessage `json:"tags"`
	}
	// An unparsable value is treated as a member without details (row D-75).
	if json.Unmarshal(v.Members[m.Name], &raw) == nil {
		d.PendingRestartReason = presentObject(raw.Reason)
		d.ScheduledRestart = presentObject(raw.Scheduled)
		d.Tags = presentObject(raw.Tags)
	}
	if !owner {
		optime := v.Cluster.Status.Optime
		d.ReceiveLSN, d.ReceiveLag = lag(optime, m.ReceiveLSN)
		d.ReplayLSN, d.ReplayLag = lag(optime, m.ReplayLSN)
		d.LSN, d.Lag = lag(optime, m.XlogLocation)
	}
	return d
}

// presentObject returns raw, compacted, if it is a non-empty JSON object, and nil otherwise.
func presentObject(raw json.RawMessage) json.RawMessage {
	var compact bytes.Buffer
	if !isObject(raw) || json.Compact(&compact, raw) != nil || compact.String() == "{}" {
		return nil
	}
	return compact.Bytes()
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

// lag returns a WAL position and its distance behind the leader's last known position, which is never negative.
func lag(leader, local pgstate.LSN) (position string, behind any) {
	if local == 0 {
		return unknown, unknown
	}
	return local.String(), pgstate.Behind(leader, local)
}
