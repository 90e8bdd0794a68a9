package restapi

import (
	"cmp"
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

func (s *Server) writeJSON(w http.ResponseWriter, code int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		code = http.StatusInternalServerError
		body = []byte(`{"error":{"code":"internal","message":"could not encode the response"}}`)
	}
	s.write(w, code, typeJSON, body)
}

// WhyDocument is the body of GET /pgha/why.
type WhyDocument struct {
	Scope string `json:"scope"`
	Name  string `json:"name"`
	Explanation
	Cluster    *KnownCluster `json:"cluster,omitempty"`
	Deployment Deployment    `json:"deployment,omitempty"`
}

// Explanation is what a member is doing, and why.
type Explanation struct {
	Now       CurrentRule `json:"now,omitzero"`
	Decisions []Decision  `json:"decisions"` // newest last
	// State that restricts this member's actions or its vote. Each field is omitted if it does not apply.
	Frozen     *Freeze    `json:"frozen,omitempty"`
	LostLeader int64      `json:"lost_leader,omitempty"`
	PromiseMS  int64      `json:"promise_remaining_ms,omitempty"`
	Sync       *SyncState `json:"sync,omitempty"`
}

// Deployment is how an agent is run, which determines the commands in remedies. It is empty if none of these applies.
type Deployment string

// The deployments.
const (
	DeployedWithSystemd  Deployment = "systemd"
	DeployedByInit       Deployment = "init" // with systemd, and with etcd in the unit pgha-etcd
	DeployedOnKubernetes Deployment = "kubernetes"
)

// SyncState describes synchronous replication on the leader. It is zero on any other member and in an asynchronous
// cluster.
type SyncState struct {
	Voters []string `json:"voters"` // the last published set, sorted
	Wait   int      `json:"wait"`   // the number of voters that a commit waits for
	Quorum int      `json:"quorum"` // the number of votes that a quorum failover needs
	// Applied is "yes" once PostgreSQL is confirmed to use the setting, and otherwise "no" or "unknown".
	Applied string `json:"applied"`
	// Lowered counts the server, database, role and subscription settings that weaken synchronous_commit.
	Lowered int `json:"lowered,omitempty"`
}

func (m snapshot) tasks() (out []Task) {
	for _, u := range m.Tasks {
		if u.StartedAt != 0 {
			u.AgeMS = max(1, m.age(u.StartedAt))
		}
		out = append(out, u)
	}
	return out
}

func (m snapshot) sync() *SyncState {
	s := m.State.Sync
	if len(s.Voters) == 0 && s.Wait == 0 {
		return nil
	}
	s.Voters = append([]string{}, s.Voters...) // never null
	return &s
}

// CurrentRule describes the current plan.
type CurrentRule struct {
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	AgeMS    int64             `json:"age_ms"`
	Problems []problem.Problem `json:"problems,omitempty"`
	NoWrites bool              `json:"no_writes,omitempty"`
	// Tasks lists the background tasks.
	Tasks []Task `json:"tasks,omitempty"`
}

// Task reports when a background task last ran and its error, if any.
type Task struct {
	Name      string           `json:"name"`
	Scope     string           `json:"scope,omitempty"`  // human-readable condition under which it runs
	StartedAt election.Instant `json:"-"`                // start of the last run, or zero
	AgeMS     int64            `json:"age_ms,omitempty"` // omitted before the first run
	Failure   string           `json:"failure,omitempty"`
}

func (s *Server) getWhy(w http.ResponseWriter, r *http.Request) {
	limit := math.MaxInt
	if v, ok := parseQuery(r).get("last"); ok {
		n, err := strconv.Atoi(v)
		if err != nil || n < 1 {
			s.writeError(w, http.StatusBadRequest, "bad_request", "last must be a positive integer",
				"for example /pgha/why?last=10")
			return
		}
		limit = n
	}
	m := observe(s.node)
	doc := WhyDocument{Scope: m.Scope, Name: m.Name, Cluster: m.knownCluster(), Deployment: m.Deployment}
	doc.Explanation = Explanation{
		Decisions: []Decision{},
		Now: CurrentRule{
			m.Loop.Rule, m.Loop.Reason, m.age(m.Loop.Since), m.Loop.Problems,
			m.Loop.NoWrites, m.tasks(),
		},
		Frozen: m.frozen(), LostLeader: m.LostLeader, Sync: m.sync(),
		PromiseMS: m.remaining(m.Fencer.PromiseUntil),
	}
	kept := m.Decisions
	kept = kept[max(0, len(kept)-limit):]
	for _, d := range kept {
		d.At = d.At.UTC()
		if d.Actions == nil {
			d.Actions = []string{}
		}
		doc.Decisions = append(doc.Decisions, d)
	}
	s.writeJSON(w, http.StatusOK, doc)
}

// StatusDocument is the body of GET /pgha/status: the fields of /patroni and the underlying state.
type StatusDocument struct {
	Status

	Lease    leaseStatus `json:"lease"`
	Fencer   FencerState `json:"fencer"`
	Loop     LoopState   `json:"loop"`
	Cluster  viewStatus  `json:"cluster"`
	Sync     *SyncState  `json:"sync,omitempty"`
	Decision *Decision   `json:"last_decision,omitempty"`
	Usage    *Usage      `json:"usage,omitempty"`
}

type leaseStatus struct {
	Leader      bool  `json:"leader"`
	RemainingMS int64 `json:"remaining_ms"`
	TTLMS       int64 `json:"ttl_ms"`
}

// FencerState is the last known state of the fencer.
type FencerState struct {
	Connected   bool     `json:"connected"`
	PID         int      `json:"pid,omitempty"`
	Version     string   `json:"version,omitempty"`
	Armed       bool     `json:"armed"`
	Epoch       uint64   `json:"epoch,omitempty"`
	RemainingMS int64    `json:"remaining_ms,omitempty"`
	Postmaster  int      `json:"postmaster_pid,omitempty"`
	Priority    string   `json:"priority,omitempty"`      // "fifo", "nice", "normal"
	KillMethod  string   `json:"kill_method,omitempty"`   // "cgroup", "scan"
	NetFence    string   `json:"network_fence,omitempty"` // "off", "ready", "up", "failed"
	FencedAgeMS *int64   `json:"fenced_age_ms,omitempty"`
	PromiseMS   int64    `json:"promise_remaining_ms,omitempty"`
	Problems    []string `json:"problems,omitempty"`

	// Until is the deadline T, or zero if the fencer is not armed.
	Until, FencedAt, PromiseUntil election.Instant `json:"-"`
}

// LoopState summarizes the agent's main loop.
type LoopState struct {
	Count    uint64            `json:"count"`
	AgeMS    int64             `json:"age_ms"`
	NextInMS int64             `json:"next_in_ms"`
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	Problems []problem.Problem `json:"problems,omitempty"`
	// LastAt is the time of the last decision, and Since is when the current plan was first chosen.
	LastAt, Since election.Instant `json:"-"`
	// NoWrites is true if this leader's server is running but accepts no writes. Problems gives the cause.
	NoWrites bool `json:"-"`
}

type viewStatus struct {
	Valid           bool        `json:"valid"`
	ValidForMS      int64       `json:"valid_for_ms"`
	Leader          string      `json:"leader,omitempty"`
	LeaderOptime    pgstate.LSN `json:"leader_optime"`
	SynchronousMode string      `json:"synchronous_mode,omitempty"`
	FailsafeMode    bool        `json:"failsafe_mode"`
	FailsafeMember  bool        `json:"failsafe_member"`
	StandbyCluster  bool        `json:"standby_cluster,omitempty"`
	MaximumLag      int64       `json:"maximum_lag_on_failover"`
}

func (s *Server) getStatus(w http.ResponseWriter) {
	m := observe(s.node)
	doc := StatusDocument{Status: m.status(), Fencer: m.Fencer, Loop: m.Loop, Usage: s.Usage()}
	doc.Tags = encodableTags(m.Tags)
	doc.Pgha = m.pgha()
	doc.Sync = m.sync()
	doc.Lease = leaseStatus{m.leader, m.leaderFor().Milliseconds(), m.TTL.Milliseconds()}
	doc.Fencer.RemainingMS = m.remaining(m.Fencer.Until)
	doc.Fencer.PromiseMS = m.remaining(m.Fencer.PromiseUntil)
	if m.Fencer.FencedAt > 0 {
		doc.Fencer.FencedAgeMS = new(m.age(m.Fencer.FencedAt))
	}
	doc.Loop.AgeMS = m.age(m.Loop.LastAt)
	doc.Loop.NextInMS = m.remaining(m.NextLoop)
	v := m.View
	doc.Cluster = viewStatus{
		m.view, m.remaining(m.ViewUntil), v.Leader, v.LeaderOptime, v.SynchronousMode,
		v.FailsafeMode, v.FailsafeMember, v.StandbyCluster, v.MaximumLag,
	}
	if n := len(m.Decisions); n > 0 {
		d := m.Decisions[n-1]
		d.At = d.At.UTC()
		doc.Decision = &d
	}
	s.writeJSON(w, http.StatusOK, doc)
}

// CaughtUp is the body of GET /pgha/caught-up.
type CaughtUp struct {
	CaughtUp bool        `json:"caught_up"`
	Received pgstate.LSN `json:"received_location"`
}

// maxWait bounds one long poll.
const maxWait = 30 * time.Second

// getCaughtUp returns 200 as soon as this server has received WAL up to lsn, or 202 with the current position if the
// wait times out. A primary calls it during a handover. Waiting runs SQL, so other clients than members, and members
// over the limit, get the observed position immediately.
func (s *Server) getCaughtUp(w http.ResponseWriter, r *http.Request) {
	q := parseQuery(r)
	lsn, wait, ok := parseCaughtUp(q)
	if !ok {
		s.writeError(w, http.StatusBadRequest, "bad_request", "lsn or wait is missing or invalid",
			"for example /pgha/caught-up?lsn=0/3000060&wait=5000, wait in milliseconds up to 30000")
		return
	}
	received, done := s.awaitWAL(w, r, lsn, wait)
	code := http.StatusAccepted
	if done {
		code = http.StatusOK
	}
	s.writeJSON(w, code, CaughtUp{done, received})
}

func (s *Server) awaitWAL(
	w http.ResponseWriter, r *http.Request, lsn pgstate.LSN, wait time.Duration,
) (pgstate.LSN, bool) {
	if s.Authorize(r, Member) == nil {
		select {
		case s.polls <- struct{}{}:
			defer func() { <-s.polls }()
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(wait + writeTimeout)) // as in runChange
			ctx, cancel := context.WithTimeout(r.Context(), wait)
			defer cancel()
			return s.node.CaughtUp(ctx, lsn)
		default:
		}
	}
	server := s.recentState(r.Context()).Server
	if !server.Responding {
		return 0, false
	}
	received := max(server.Received, server.Replayed)
	return received, received >= lsn
}

func parseCaughtUp(q query) (pgstate.LSN, time.Duration, bool) {
	text, _ := q.get("lsn")
	lsn, err := pgstate.ParseLSN(text)
	if err != nil {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, 0, false
		}
		lsn = pgstate.LSN(n)
	}
	var wait time.Duration
	if v, ok := q.get("wait"); ok {
		n, err := strconv.ParseUint(v, 10, 32)
		if err != nil {
			return 0, 0, false
		}
		wait = min(maxWait, time.Duration(n)*time.Millisecond)
	}
	return lsn, wait, true
}

// KnownMember is a member in the agent's last view of the consensus store, or one that has left that view recently.
type KnownMember struct {
	Name    string `json:"name"`
	APIURL  string `json:"api_url,omitempty"`
	ConnURL string `json:"conn_url,omitempty"`
	// Missing is true if the member's key is gone. MissingMS is for how long, or zero if that is unknown.
	Missing   bool  `json:"missing,omitempty"`
	MissingMS int64 `json:"missing_ms,omitempty"`
}

// KnownCluster is the part of GET /pgha/why that lets a client describe the cluster without the consensus store.
type KnownCluster struct {
	// Serving is true if this member passes the leader's health check.
	Serving bool `json:"serving"`
	// OutageMS estimates for how long the cluster has had no running leader. It is zero if it has one.
	OutageMS int64         `json:"outage_ms,omitempty"`
	Members  []KnownMember `json:"members"`
}

// knownCluster returns nil if the agent has no information about the cluster.
func (m snapshot) knownCluster() *KnownCluster {
	if len(m.View.Members)+len(m.View.Departed) == 0 {
		return nil
	}
	k := &KnownCluster{Serving: m.leader}
	if m.OutageSince != 0 {
		k.OutageMS = max(1, (m.now - m.OutageSince).Milliseconds())
	}
	known := func(m election.Member) KnownMember {
		return KnownMember{Name: m.Name, APIURL: m.APIURL, ConnURL: m.ConnURL}
	}
	for _, member := range m.View.Members {
		k.Members = append(k.Members, known(member))
	}
	for _, departed := range m.View.Departed {
		member := known(departed.Member)
		// Of a member that left before this agent started, only the name of its slot is known.
		member.Missing = true
		if member.APIURL != "" {
			member.MissingMS = max(1, (m.now - departed.Since).Milliseconds())
		}
		k.Members = append(k.Members, member)
	}
	return k
}

// Usage describes a member's disk space, retained WAL and replication lag. It is part of GET /pgha/status.
type Usage struct {
	SampledAt time.Time `json:"sampled_at"`
	// Volumes has "data", followed by "wal" if pg_wal is on another file system.
	Volumes []Volume `json:"volumes"`
	// Slots is empty while the server does not respond.
	Slots []SlotUsage `json:"slots"`
	// ArchiveWaitingBytes is the size of the WAL segments that wait for archive_command.
	ArchiveWaitingBytes int64 `json:"archive_waiting_bytes"`
	// Lag is nil unless the server is a responding standby.
	Lag *Lag `json:"lag,omitempty"`
}

// Volume is a file system that PostgreSQL writes to.
type Volume struct {
	Name      string `json:"name"`
	SizeBytes int64  `json:"size_bytes"`
	FreeBytes int64  `json:"free_bytes"` // available to unprivileged users
}

// SlotUsage is the WAL that a replication slot retains on the local server.
type SlotUsage struct {
	Name          string `json:"name"`
	Logical       bool   `json:"logical"`
	Active        bool   `json:"active"`
	Lost          bool   `json:"lost"` // PostgreSQL has removed WAL that the slot needs
	RetainedBytes int64  `json:"retained_bytes"`
}

// Lag describes the leader's WAL that a standby has not replayed.
type Lag struct {
	Bytes int64 `json:"bytes"`
	// Seconds is the time since the agent first observed the oldest of that WAL. It is zero on an idle cluster.
	Seconds float64 `json:"seconds"`
}

// UsedRatio returns the part of the volume that is not available, from 0 to 1.
func (v Volume) UsedRatio() float64 {
	if v.SizeBytes <= 0 {
		return 0
	}
	return 1 - float64(v.FreeBytes)/float64(v.SizeBytes)
}

// Fullest returns the volume with the highest UsedRatio, or false if there is none. u may be nil.
func (u *Usage) Fullest() (Volume, bool) {
	if u == nil || len(u.Volumes) == 0 {
		return Volume{}, false
	}
	return slices.MaxFunc(u.Volumes, func(a, b Volume) int { return cmp.Compare(a.UsedRatio(), b.UsedRatio()) }), true
}

// SetUsage publishes u, which must not be modified afterward.
func (s *Server) SetUsage(u *Usage) { s.usage.Store(u) }

// Usage returns the last published value, or nil if there is none.
func (s *Server) Usage() *Usage { return s.usage.Load() }

// CheckParametersPath is the endpoint that validates PostgreSQL parameters without applying them.
const CheckParametersPath = "/pgha/check-parameters"

// ParameterCheckTimeout limits the work for one request to CheckParametersPath.
const ParameterCheckTimeout = queryTimeout

// ParameterCheck is the body of a request to CheckParametersPath, and of its response.
type ParameterCheck struct {
	Parameters map[string]string `json:"parameters,omitempty"` // in the request: values by name
	Config     json.RawMessage   `json:"config,omitempty"`     // in the request: a proposed dynamic configuration
	// Rejected, in the response, has PostgreSQL's messages by name.
	Rejected map[string]string `json:"rejected,omitempty"`
	// Lockouts, in the response, describes how the pg_hba in Config would exclude the agent or replication.
	Lockouts []string `json:"lockouts,omitempty"`
	// CheckRules requests that PostgreSQL judge the pg_hba and pg_ident in Config, and confirms that in the response.
	CheckRules bool `json:"check_rules,omitempty"`
	// RejectedRules, in the response, describes the lines that it rejects.
	RejectedRules []string `json:"rejected_rules,omitempty"`
	// Hidden, in the response, lists the changes in Config that would have no effect on this member.
	Hidden []HiddenSetting `json:"hidden,omitempty"`
}

// HiddenSetting is a cluster setting that a setting of the member overrides.
type HiddenSetting struct {
	Path   string `json:"path"`
	By     string `json:"by"`
	Remedy string `json:"remedy"`
}
