package restapi

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// apiError is the format of all errors under /pgha/.
type apiError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Hint    string `json:"hint,omitempty"`
}

func (s *Server) writeError(w http.ResponseWriter, code int, e apiError) {
	s.writeJSON(w, code, struct {
		Error apiError `json:"error"`
	}{e})
}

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
	Frozen     *Freeze     `json:"frozen,omitempty"`
	LostLeader int64       `json:"lost_leader,omitempty"`
	PromiseMS  int64       `json:"promise_remaining_ms,omitempty"`
	Sync       *SyncStatus `json:"sync,omitempty"`
}

// Deployment is how an agent is run, which determines the commands in remedies. It is empty if none of these applies.
type Deployment string

// The deployments.
const (
	DeployedWithSystemd  Deployment = "systemd"
	DeployedByInit       Deployment = "init" // with systemd, and with etcd in the unit pgha-etcd
	DeployedOnKubernetes Deployment = "kubernetes"
)

// SyncStatus describes synchronous replication on the leader.
type SyncStatus struct {
	Voters  []string `json:"voters"`
	Wait    int      `json:"wait"`
	Quorum  int      `json:"quorum"`
	Applied string   `json:"applied"` // yes, no, unknown
}

func (m snapshot) tasks() (out []TaskStatus) {
	for _, u := range m.Tasks {
		status := TaskStatus{Name: u.Name, Scope: u.Scope, Failure: u.Failure}
		if u.StartedAt != 0 {
			status.AgeMS = max(1, (m.now - u.StartedAt).Milliseconds())
		}
		out = append(out, status)
	}
	return out
}

func (m snapshot) sync() *SyncStatus {
	s := m.State.Sync
	if len(s.Voters) == 0 && s.Wait == 0 {
		return nil
	}
	voters := s.Voters
	if voters == nil {
		voters = []string{}
	}
	return &SyncStatus{voters, s.Wait, s.Quorum, tristate(s.Applied)}
}

// CurrentRule describes the current plan.
type CurrentRule struct {
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	AgeMS    int64             `json:"age_ms"`
	Problems []problem.Problem `json:"problems,omitempty"`
	NoWrites bool              `json:"no_writes,omitempty"`
	// Tasks lists the background tasks.
	Tasks []TaskStatus `json:"tasks,omitempty"`
}

// TaskStatus reports when a background task last ran and its error, if any.
type TaskStatus struct {
	Name    string `json:"name"`
	Scope   string `json:"scope,omitempty"`
	AgeMS   int64  `json:"age_ms,omitempty"` // omitted before the first run
	Failure string `json:"failure,omitempty"`
}

func (s *Server) getWhy(w http.ResponseWriter, r *http.Request) {
	limit := math.MaxInt
	if v, ok := parseQuery(r).get("last"); ok {
		n, err := strconv.Atoi(v)
		if err != nil || n < 1 {
			s.writeError(w, http.StatusBadRequest, apiError{
				Code: "bad_request", Message: "last must be a positive integer", Hint: "for example /pgha/why?last=10",
			})
			return
		}
		limit = n
	}
	m := observe(s.node)
	doc := WhyDocument{Scope: m.Scope, Name: m.Name, Cluster: m.knownCluster(), Deployment: m.Deployment}
	doc.Explanation = Explanation{
		Decisions: []Decision{},
		Now: CurrentRule{
			m.Loop.Rule, m.Loop.Reason, (m.now - m.Loop.Since).Milliseconds(), m.Loop.Problems,
			m.Loop.NoWrites, m.tasks(),
		},
		Frozen: m.frozen(), LostLeader: m.LostLeader, Sync: m.sync(),
		PromiseMS: max(0, (m.State.Fencer.PromiseUntil - m.now).Milliseconds()),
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

// statusDocument is the body of GET /pgha/status: the fields of /patroni and the underlying state.
type statusDocument struct {
	memberStatus

	Lease    leaseStatus  `json:"lease"`
	Fencer   fencerStatus `json:"fencer"`
	Loop     loopStatus   `json:"loop"`
	Cluster  viewStatus   `json:"cluster"`
	Sync     *SyncStatus  `json:"sync,omitempty"`
	Decision *Decision    `json:"last_decision,omitempty"`
	Usage    *Usage       `json:"usage,omitempty"`
}

type leaseStatus struct {
	Leader      bool  `json:"leader"`
	RemainingMS int64 `json:"remaining_ms"`
	TTLMS       int64 `json:"ttl_ms"`
}

type fencerStatus struct {
	Connected   bool     `json:"connected"`
	PID         int      `json:"pid,omitempty"`
	Version     string   `json:"version,omitempty"`
	Armed       bool     `json:"armed"`
	Epoch       uint64   `json:"epoch,omitempty"`
	RemainingMS int64    `json:"remaining_ms,omitempty"`
	Postmaster  int      `json:"postmaster_pid,omitempty"`
	Priority    string   `json:"priority,omitempty"`
	KillMethod  string   `json:"kill_method,omitempty"`
	NetFence    string   `json:"network_fence,omitempty"`
	FencedAgeMS *int64   `json:"fenced_age_ms,omitempty"`
	PromiseMS   int64    `json:"promise_remaining_ms,omitempty"`
	Problems    []string `json:"problems,omitempty"`
}

type loopStatus struct {
	Count    uint64            `json:"count"`
	AgeMS    int64             `json:"age_ms"`
	NextInMS int64             `json:"next_in_ms"`
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	Problems []problem.Problem `json:"problems,omitempty"`
}

type viewStatus struct {
	Valid           bool         `json:"valid"`
	ValidForMS      int64        `json:"valid_for_ms"`
	Leader          string       `json:"leader,omitempty"`
	LeaderOptime    election.LSN `json:"leader_optime"`
	SynchronousMode string       `json:"synchronous_mode,omitempty"`
	FailsafeMode    bool         `json:"failsafe_mode"`
	FailsafeMember  bool         `json:"failsafe_member"`
	StandbyCluster  bool         `json:"standby_cluster,omitempty"`
	MaximumLag      int64        `json:"maximum_lag_on_failover"`
}

func (s *Server) getStatus(w http.ResponseWriter) {
	m := observe(s.node)
	doc := statusDocument{memberStatus: m.status(), Usage: s.Usage()}
	doc.Tags = encodableTags(m.Tags)
	doc.Pgha = m.pgha()
	doc.Sync = m.sync()
	remaining := func(t election.Instant) int64 { return max(0, (t - m.now).Milliseconds()) }
	doc.Lease = leaseStatus{m.leader, m.leaderFor().Milliseconds(), m.TTL.Milliseconds()}
	f := m.State.Fencer
	doc.Fencer = fencerStatus{
		Connected: f.Connected, PID: f.PID, Version: f.Version, Armed: f.Armed, Epoch: f.Epoch,
		RemainingMS: remaining(f.Until),
		Postmaster:  f.Postmaster, Priority: f.Priority, KillMethod: f.KillMethod, NetFence: f.NetFence,
		PromiseMS: remaining(f.PromiseUntil), Problems: f.Problems,
	}
	if f.FencedAt > 0 {
		age := (m.now - f.FencedAt).Milliseconds()
		doc.Fencer.FencedAgeMS = &age
	}
	l := m.State.Loop
	doc.Loop = loopStatus{
		l.Count, (m.now - l.LastAt).Milliseconds(), remaining(m.NextLoop), l.Rule, l.Reason, l.Problems,
	}
	v := m.View
	doc.Cluster = viewStatus{
		m.view, remaining(m.ViewUntil), v.Leader, v.LeaderOptime, v.SynchronousMode,
		v.FailsafeMode, v.FailsafeMember, v.StandbyCluster, v.MaximumLag,
	}
	if n := len(m.Decisions); n > 0 {
		d := m.Decisions[n-1]
		d.At = d.At.UTC()
		doc.Decision = &d
	}
	s.writeJSON(w, http.StatusOK, doc)
}

// caughtUp is the body of GET /pgha/caught-up.
type caughtUp struct {
	CaughtUp bool         `json:"caught_up"`
	Received election.LSN `json:"received_location"`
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
		s.writeError(w, http.StatusBadRequest, apiError{
			Code: "bad_request", Message: "lsn or wait is missing or invalid",
			Hint: "for example /pgha/caught-up?lsn=0/3000060&wait=5000, wait in milliseconds up to 30000",
		})
		return
	}
	received, done := s.awaitWAL(w, r, lsn, wait)
	code := http.StatusAccepted
	if done {
		code = http.StatusOK
	}
	s.writeJSON(w, code, caughtUp{done, received})
}

func (s *Server) awaitWAL(
	w http.ResponseWriter, r *http.Request, lsn election.LSN, wait time.Duration,
) (election.LSN, bool) {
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

func parseCaughtUp(q query) (election.LSN, time.Duration, bool) {
	text, _ := q.get("lsn")
	lsn, err := election.ParseLSN(text)
	if err != nil {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, 0, false
		}
		lsn = election.LSN(n)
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
