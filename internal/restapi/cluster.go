package restapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// clusterBody is the body of GET /cluster (rows ).
type clusterBody struct {
	Members             []patroniMember      `json:"members"`
	Pause               bool                 `json:"pause,omitempty"`
	ScheduledSwitchover *scheduledSwitchover `json:"scheduled_switchover,omitempty"`
	Scope               string               `json:"scope"`
	TooFewToCommit      bool                 `json:"too_few_to_commit,omitempty"`
}

// scheduledSwitchover is the scheduled_switchover field of GET /cluster (row R-070).
type scheduledSwitchover struct {
	At   string `json:"at"`
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
}

// patroniMember is an api.MemberStatus in Patroni's format. A lag is a number of bytes or the string "unknown" (row
// R-068), and nil for the leader. The raw fields are as stored.
type patroniMember struct {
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

const (
	unknown = "unknown"
	// defaultPort applies if conn_url has none.
	defaultPort = 5432
)

// describeCluster converts the store's content to the body of GET /cluster.
func describeCluster(v api.ClusterView) clusterBody {
	c := v.Cluster
	doc := clusterBody{Members: []patroniMember{}, Pause: v.Pause, Scope: v.Scope}
	for _, m := range c.Members {
		doc.Members = append(doc.Members, inPatroniFormat(v, m))
	}
	slices.SortFunc(doc.Members, func(a, b patroniMember) int { return strings.Compare(a.Name, b.Name) })
	if f := c.Failover; !f.IsZero() && !f.ScheduledAt.IsZero() {
		doc.ScheduledSwitchover = &scheduledSwitchover{At: api.ISOTime(f.ScheduledAt), From: f.Leader, To: f.Candidate}
	}
	return doc
}

// inPatroniFormat returns the status of m. Each assignment after the first is a difference from pghactl's format.
func inPatroniFormat(v api.ClusterView, m election.Member) patroniMember {
	s := api.DescribeMember(v, m)
	d := patroniMember{
		Name: s.Name, Role: s.Role, State: s.State, Host: s.Host, Timeline: s.Timeline, PendingRestart: s.PendingRestart,
	}
	if s.APIURL != "" {
		d.APIURL = &s.APIURL
	}
	if s.Role == api.RoleStandbyLeader && m.ReplicationState != "" {
		d.State = m.ReplicationState
	}
	if s.Host != "" {
		d.Port = cmp.Or(s.Port, defaultPort)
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
	if !v.IsLeader(m) {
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

// getCluster implements row R-035.
func (s *Server) getCluster(w http.ResponseWriter, r *http.Request) {
	view, err := s.clusterFor(r)
	if err != nil {
		s.writePage(w, http.StatusServiceUnavailable, "could not load the cluster state: "+err.Error())
		return
	}
	doc := describeCluster(view)
	if r.URL.RawQuery == api.AddressesQuery {
		doc.Pause, doc.ScheduledSwitchover = false, nil
		// In maintenance mode, a server may run without its agent.
		doc.TooFewToCommit = !view.Pause && view.Cluster.TooFewToCommit(view.StrictSync, "")
		for i, m := range doc.Members {
			doc.Members[i] = patroniMember{
				Name: m.Name, Role: m.Role, State: m.State, APIURL: m.APIURL, Host: m.Host, Port: m.Port,
			}
		}
	}
	body, err := json.Marshal(doc)
	if err != nil {
		s.writePage(w, http.StatusInternalServerError, "could not load the cluster state: "+err.Error())
		return
	}
	s.write(w, http.StatusOK, typeJSON, spaced(body))
}

// clusterFor returns the content of the store for GET /cluster. A request for the addresses usually needs no read.
func (s *Server) clusterFor(r *http.Request) (api.ClusterView, error) {
	if watcher, ok := s.node.(ClusterWatcher); ok && r.URL.RawQuery == api.AddressesQuery {
		if view, ok := watcher.WatchedCluster(); ok {
			return view, nil
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), queryTimeout)
	defer cancel()
	return s.node.Cluster(ctx)
}
