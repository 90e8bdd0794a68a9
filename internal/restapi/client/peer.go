package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// PeerStatus is what a member says about itself in GET /patroni (row R-040), as far as somebody here
// wants to know. Fields that it did not send, or sent in a strange form, are zero.
type PeerStatus struct {
	Name    string
	Scope   string
	Version string // the Patroni version
	State   election.MemberState
	Role    string // as sent; "master" reads as "primary"
	// Answering says that the member's PostgreSQL answered. If not, the agent lives but nothing
	// is known of the positions, and the member is no candidate.
	Answering        bool
	ServerVersion    int
	Timeline         election.Timeline
	Location         election.LSN // of a primary
	Received         election.LSN // of a standby
	Replayed         election.LSN
	ReplicationState string
	Tags             map[string]any // as published
	WatchdogFailed   bool
	Pgha             PeerPgha
}

// PeerPgha is pgha's part of the answer, empty from a Patroni.
type PeerPgha struct {
	Version         string
	Incarnation     string
	DataIncarnation string
	// Why it would not lead if a switchover, or a failover by hand, named it; empty: it would.
	RefusesSwitchover, RefusesFailover string
	// ReadingLog: the member may be further than its positions say.
	ReadingLog bool
	// LostLeader is the revision of the leader key whose holder the peer has lost sight of; zero: none.
	LostLeader int64
	// Job is the long work that the peer is at; the zero value is none.
	Job  PeerJob
	Soon election.Soon
}

// PeerJob is the long-running work of a member, such as a clone. Sizes are zero where they are not known.
type PeerJob struct {
	Kind   string  `json:"kind"`
	Detail string  `json:"detail"`
	Done   int64   `json:"done_bytes"`
	Total  int64   `json:"total_bytes"`
	Rate   float64 `json:"bytes_per_second"`
}

// AsCandidate is the part of the answer that says whether the member would lead. A pgha member sets watchdog_failed whenever it
// could not lead unasked, so only a Patroni is taken at that word.
func (p PeerStatus) AsCandidate() election.CandidateAnswer {
	noFailover, _ := p.Tags["nofailover"].(bool)
	return election.CandidateAnswer{
		Running: p.Answering, Primary: p.Role == restapi.RolePrimary, NoFailover: noFailover,
		WatchdogFailed:    p.WatchdogFailed && p.Pgha.Version == "",
		RefusesSwitchover: p.Pgha.RefusesSwitchover, RefusesFailover: p.Pgha.RefusesFailover,
	}
}

// Peer asks one member. apiURL is the member's api_url, used with its own path.
func (c *Client) Peer(ctx context.Context, apiURL string) (PeerStatus, error) {
	if _, err := Base(apiURL); err != nil {
		return PeerStatus{}, err
	}
	if u, err := url.Parse(apiURL); err == nil && (u.Path == "" || u.Path == "/") {
		u.Path = "/patroni"
		apiURL = u.String()
	}
	a, err := c.send(ctx, http.MethodGet, apiURL, nil)
	if err != nil {
		return PeerStatus{}, err
	}
	if err := a.Err(); err != nil {
		return PeerStatus{}, err
	}
	p, ok := ParsePeer(a.Body)
	if !ok {
		return PeerStatus{}, &Error{URL: apiURL, Kind: KindBadAnswer, Text: "the answer is not a JSON object"}
	}
	return p, nil
}

// Target is one member to ask.
type Target struct {
	Name   string
	APIURL string
}

// Probe is what came of asking one member. Err nil means that Status is an answer.
type Probe struct {
	Target
	Status PeerStatus
	Err    error
}

// Reachable says whether the member counts as reachable by row R-040: it answered, and so did its
// PostgreSQL.
func (p Probe) Reachable() bool { return p.Err == nil && p.Status.Answering }

// ProbeAll asks all targets at the same time and waits for all answers, at most for timeout.
// The result is in the order of targets.
func (c *Client) ProbeAll(ctx context.Context, targets []Target, timeout time.Duration) []Probe {
	return askAll(ctx, targets, timeout, func(ctx context.Context, t Target) Probe {
		status, err := c.Peer(ctx, t.APIURL)
		return Probe{t, status, err}
	})
}

func askAll[T any](ctx context.Context, targets []Target, timeout time.Duration, ask func(context.Context, Target) T) []T {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers := make([]T, len(targets))
	var asked sync.WaitGroup
	for i, t := range targets {
		asked.Go(func() { answers[i] = ask(ctx, t) })
	}
	asked.Wait()
	return answers
}

// object is a JSON object read field by field, so that one strange field does not spoil the rest
// (row D-75).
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

// ParsePeer reads the body of GET /patroni; ok is false if it is not a JSON object.
func ParsePeer(body []byte) (p PeerStatus, ok bool) {
	o, ok := parseObject(body)
	if !ok {
		return PeerStatus{}, false
	}
	p = PeerStatus{
		State: election.MemberState(get[string](o, "state")), Role: get[string](o, "role"),
		ServerVersion: get[int](o, "server_version"), Timeline: get[election.Timeline](o, "timeline"),
		ReplicationState: get[string](o, "replication_state"), Tags: get[map[string]any](o, "tags"),
		WatchdogFailed: get[bool](o, "watchdog_failed"),
	}
	if p.Role == "master" {
		p.Role = restapi.RolePrimary
	}
	agent, _ := parseObject(o["patroni"])
	p.Name, p.Scope, p.Version = get[string](agent, "name"), get[string](agent, "scope"), get[string](agent, "version")
	position, has := parseObject(o["xlog"])
	if !has {
		position, has = parseObject(o["wal"])
	}
	p.Answering = has
	p.Location = get[election.LSN](position, "location")
	p.Received = get[election.LSN](position, "received_location")
	p.Replayed = get[election.LSN](position, "replayed_location")
	if own, has := parseObject(o["pgha"]); has {
		p.Pgha = parsePgha(own)
	}
	return p, true
}

func parsePgha(o object) PeerPgha {
	p := PeerPgha{
		Version: get[string](o, "version"), Incarnation: get[string](o, "incarnation"), DataIncarnation: get[string](o, "data_incarnation"),
		ReadingLog: get[bool](o, "replaying_wal"), LostLeader: get[int64](o, "lost_leader"), Job: get[PeerJob](o, "job"),
		RefusesSwitchover: get[string](o, "refuses_switchover"), RefusesFailover: get[string](o, "refuses_failover"),
	}
	if s, ok := parseObject(o["eligible_soon"]); ok {
		p.Soon = election.Soon{
			Expected: true, Timeline: get[election.Timeline](s, "timeline"), LSN: get[election.LSN](s, "location"), NoStore: get[bool](s, "without_store"),
		}
	}
	return p
}
