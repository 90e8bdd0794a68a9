package restapi

import (
	"bytes"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

const unknown = "unknown"

// DescribeCluster converts the store's content to the body of GET /cluster.
func DescribeCluster(v api.ClusterView) api.ClusterDocument {
	c := v.Cluster
	doc := api.ClusterDocument{Members: []api.ClusterMember{}, Pause: v.Pause, Scope: v.Scope}
	for _, m := range c.Members {
		doc.Members = append(doc.Members, describeMember(v, m))
	}
	slices.SortFunc(doc.Members, func(a, b api.ClusterMember) int { return strings.Compare(a.Name, b.Name) })
	if f := c.Failover; !f.IsZero() && !f.ScheduledAt.IsZero() {
		doc.ScheduledSwitchover = &api.ScheduledSwitchover{
			At: api.ISOTime(f.ScheduledAt), From: f.Leader, To: f.Candidate,
		}
	}
	return doc
}

func describeMember(v api.ClusterView, m election.Member) api.ClusterMember {
	owner := v.Cluster.Leader.Present && v.Cluster.Leader.Name == m.Name
	d := api.ClusterMember{
		Name: m.Name, Role: api.ClusterRole(v, m), State: string(m.State),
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

// lag returns a WAL position and its distance behind the leader's last known position, which is never negative.
func lag(leader, local pgstate.LSN) (position string, behind any) {
	if local == 0 {
		return unknown, unknown
	}
	return local.String(), pgstate.Behind(leader, local)
}
