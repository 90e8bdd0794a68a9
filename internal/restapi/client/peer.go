package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// PeerStatus holds the fields of a member's GET /patroni response (row R-040) that pgha uses. Missing or malformed
// fields are zero.
type PeerStatus struct {
	Name    string
	Scope   string
	Version string // the Patroni version
	State   election.MemberState
	Role    string // as sent, except that "master" becomes "primary"
	// Responding is true if the member's PostgreSQL responded. Otherwise the agent is alive, but its positions are
	// unknown and it is not a candidate.
	Responding       bool
	ServerVersion    int
	Timeline         election.Timeline
	Location         election.LSN // of a primary
	Received         election.LSN // of a standby
	Replayed         election.LSN
	ReplicationState string
	Tags             map[string]any // as published
	WatchdogFailed   bool
	PendingRestart   bool
	PendingReason    map[string]restapi.ChangedValue
	Pgha             PeerPgha
}

// PeerPgha is the pgha extension of the response. It is zero for a Patroni member.
type PeerPgha struct {
	Version         string
	Incarnation     string
	DataIncarnation string
	// RefusesSwitchover and RefusesFailover are the reasons why the member would reject a switchover or a manual
	// failover that names it. Empty means that it would accept.
	RefusesSwitchover, RefusesFailover string
	// ReplayingWAL is true if the member may be further ahead than its positions indicate.
	ReplayingWAL bool
	// LostLeader is the revision of the leader key whose holder the peer cannot reach, or zero.
	LostLeader int64
	// ConfigRevision is the revision of the dynamic configuration that the peer's server has loaded, or zero.
	ConfigRevision int64
	// Job is the peer's running job, or the zero value.
	Job     PeerJob
	Pending election.PendingCandidate
}

// PeerJob describes a member's long-running job, such as a clone. Unknown sizes are zero.
type PeerJob struct {
	Kind   string  `json:"kind"`
	Detail string  `json:"detail"`
	Step   string  `json:"step"`
	AgeMS  int64   `json:"age_ms"`
	Done   int64   `json:"done_bytes"`
	Total  int64   `json:"total_bytes"`
	Rate   float64 `json:"bytes_per_second"`
}

// AsCandidate returns the fields that determine whether the member would become the leader. A pgha member sets
// watchdog_failed whenever it is not eligible for an automatic failover, so the flag is honored only for Patroni.
func (p PeerStatus) AsCandidate() election.CandidateStatus {
	noFailover, _ := p.Tags["nofailover"].(bool)
	return election.CandidateStatus{
		Running: p.Responding, Primary: p.Role == restapi.RolePrimary, NoFailover: noFailover,
		WatchdogFailed:    p.WatchdogFailed && p.Pgha.Version == "",
		RefusesSwitchover: p.Pgha.RefusesSwitchover, RefusesFailover: p.Pgha.RefusesFailover,
	}
}

// Peer queries one member. apiURL is the member's api_url, including its path.
func (c *Client) Peer(ctx context.Context, apiURL string) (PeerStatus, error) {
	if _, err := Base(apiURL); err != nil {
		return PeerStatus{}, err
	}
	if u, err := url.Parse(apiURL); err == nil && (u.Path == "" || u.Path == "/") {
		u.Path = "/patroni"
		apiURL = u.String()
	}
	var with credentials
	if strings.Contains(apiURL, "?"+restapi.DuplicateNameQuery) {
		with = withProof
	}
	a, err := c.send(ctx, with, http.MethodGet, apiURL, nil)
	if err != nil {
		return PeerStatus{}, err
	}
	if err := a.Err(); err != nil {
		return PeerStatus{}, err
	}
	p, ok := ParsePeer(a.Body)
	if !ok {
		return PeerStatus{}, &Error{URL: apiURL, Kind: KindBadResponse, Text: "the response is not a JSON object"}
	}
	return p, nil
}

// Target is a member to query.
type Target struct {
	Name   string
	APIURL string
}

// Probe is the result of querying one member. Status is valid if Err is nil.
type Probe struct {
	Target
	Status PeerStatus
	Err    error
}

// Reachable reports whether both the member and its PostgreSQL responded (row R-040).
func (p Probe) Reachable() bool { return p.Err == nil && p.Status.Responding }

// ProbeAll queries all targets concurrently and waits at most timeout. The results are in the order of targets.
func (c *Client) ProbeAll(ctx context.Context, targets []Target, timeout time.Duration) []Probe {
	return queryAll(ctx, targets, timeout, func(ctx context.Context, t Target) Probe {
		status, err := c.Peer(ctx, t.APIURL)
		return Probe{t, status, err}
	})
}

func queryAll[T any](
	ctx context.Context, targets []Target, timeout time.Duration, query func(context.Context, Target) T,
) []T {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := make([]T, len(targets))
	var wg sync.WaitGroup
	for i, t := range targets {
		wg.Go(func() { results[i] = query(ctx, t) })
	}
	wg.Wait()
	return results
}

// object is a JSON object that is decoded field by field, so one malformed field does not affect the others (row D-75).
type object map[string]json.RawMessage

func parseObject(data []byte) (object, bool) {
	var o object
	err := json.Unmarshal(data, &o)
	return o, err == nil && o != nil
}

func get[T any](o object, name string) T {
	var v T
	if raw, ok := o[name]; !ok || json.Unmarshal(raw, &v) != nil {
		var zero T
		return zero
	}
	return v
}

// ParsePeer parses the body of GET /patroni. ok is false if it is not a JSON object.
func ParsePeer(body []byte) (p PeerStatus, ok bool) {
	o, ok := parseObject(body)
	if !ok {
		return PeerStatus{}, false
	}
	p = PeerStatus{
		State: election.MemberState(get[string](o, "state")), Role: get[string](o, "role"),
		ServerVersion: get[int](o, "server_version"), Timeline: get[election.Timeline](o, "timeline"),
		ReplicationState: get[string](o, "replication_state"), Tags: get[map[string]any](o, "tags"),
		WatchdogFailed: get[bool](o, "watchdog_failed"), PendingRestart: get[bool](o, "pending_restart"),
		PendingReason: get[map[string]restapi.ChangedValue](o, "pending_restart_reason"),
	}
	if p.Role == "master" {
		p.Role = restapi.RolePrimary
	}
	agent, _ := parseObject(o["patroni"])
	p.Name = get[string](agent, "name")
	p.Scope = get[string](agent, "scope")
	p.Version = get[string](agent, "version")
	position, has := parseObject(o["xlog"])
	if !has {
		position, has = parseObject(o["wal"])
	}
	p.Responding = has
	p.Location = get[election.LSN](position, "location")
	p.Received = get[election.LSN](position, "received_location")
	p.Replayed = get[election.LSN](position, "replayed_location")
	if extra, has := parseObject(o["pgha"]); has {
		p.Pgha = parsePgha(extra)
	}
	return p, true
}

func parsePgha(o object) PeerPgha {
	p := PeerPgha{
		Version: get[string](o, "version"), Incarnation: get[string](o, "incarnation"),
		DataIncarnation: get[string](o, "data_incarnation"), ConfigRevision: get[int64](o, "config_revision"),
		ReplayingWAL: get[bool](o, "replaying_wal"), LostLeader: get[int64](o, "lost_leader"),
		Job:               get[PeerJob](o, "job"),
		RefusesSwitchover: get[string](o, "refuses_switchover"), RefusesFailover: get[string](o, "refuses_failover"),
	}
	if s, ok := parseObject(o["eligible_soon"]); ok {
		p.Pending = election.PendingCandidate{
			Expected: true, Timeline: get[election.Timeline](s, "timeline"), LSN: get[election.LSN](s, "location"),
		}
	}
	return p
}
