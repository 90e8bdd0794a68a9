package restapi

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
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

// SetFeatureTasks adds the result of list to the tasks in GET /pgha/why. It must be called before Start.
func (s *Server) SetFeatureTasks(list func() []api.Task) { s.featureTasks = list }

// tasks returns the agent's tasks and those of features, with their ages.
func (m snapshot) tasks(ofFeatures []api.Task) (out []api.Task) {
	for _, u := range slices.Concat(m.Tasks, ofFeatures) {
		if u.StartedAt != 0 {
			u.AgeMS = max(1, m.age(u.StartedAt))
		}
		out = append(out, u)
	}
	return out
}

func (m snapshot) sync() *api.SyncState {
	s := m.State.Sync
	if len(s.Voters) == 0 && s.Wait == 0 {
		return nil
	}
	s.Voters = append([]string{}, s.Voters...) // never null
	return &s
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
	doc := api.WhyDocument{Scope: m.Scope, Name: m.Name, Cluster: m.knownCluster(), Deployment: m.Deployment}
	doc.Explanation = api.Explanation{
		Decisions: []api.Decision{},
		Now: api.CurrentRule{
			Rule: m.Loop.Rule, Reason: m.Loop.Reason, AgeMS: m.age(m.Loop.Since), Problems: m.Loop.Problems,
			NoWrites: m.Loop.NoWrites, Tasks: m.tasks(s.featureTasks()),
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

func (s *Server) getStatus(w http.ResponseWriter, _ *http.Request) {
	m := observe(s.node)
	doc := api.StatusDocument{Status: m.status(), Fencer: m.Fencer, Loop: m.Loop, Usage: s.Usage()}
	doc.Tags = api.EncodableTags(m.Tags)
	doc.Pgha = m.pgha()
	doc.Sync = m.sync()
	doc.Lease = api.LeaseStatus{Leader: m.leader, RemainingMS: m.leaderFor().Milliseconds(), TTLMS: m.TTL.Milliseconds()}
	doc.Fencer.RemainingMS = m.remaining(m.Fencer.Until)
	doc.Fencer.PromiseMS = m.remaining(m.Fencer.PromiseUntil)
	if m.Fencer.FencedAt > 0 {
		doc.Fencer.FencedAgeMS = new(m.age(m.Fencer.FencedAt))
	}
	doc.Loop.AgeMS = m.age(m.Loop.LastAt)
	doc.Loop.NextInMS = m.remaining(m.NextLoop)
	v := m.View
	doc.Cluster = api.ViewStatus{
		Valid: m.view, ValidForMS: m.remaining(m.ViewUntil), Leader: v.Leader, LeaderOptime: v.LeaderOptime,
		SynchronousMode: v.SynchronousMode, FailsafeMode: v.FailsafeMode, FailsafeMember: v.FailsafeMember,
		StandbyCluster: v.StandbyCluster, MaximumLag: v.MaximumLag,
	}
	if n := len(m.Decisions); n > 0 {
		d := m.Decisions[n-1]
		d.At = d.At.UTC()
		doc.Decision = &d
	}
	s.writeJSON(w, http.StatusOK, doc)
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
	s.writeJSON(w, code, api.CaughtUp{CaughtUp: done, Received: received})
}

func (s *Server) awaitWAL(
	w http.ResponseWriter, r *http.Request, lsn pgstate.LSN, wait time.Duration,
) (pgstate.LSN, bool) {
	if s.Authorize(r, api.Member) == nil {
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

// knownCluster returns nil if the agent has no information about the cluster.
func (m snapshot) knownCluster() *api.KnownCluster {
	if len(m.View.Members)+len(m.View.Departed) == 0 {
		return nil
	}
	k := &api.KnownCluster{Serving: m.leader}
	if m.OutageSince != 0 {
		k.OutageMS = max(1, (m.now - m.OutageSince).Milliseconds())
	}
	known := func(m election.Member) api.KnownMember {
		return api.KnownMember{Name: m.Name, APIURL: m.APIURL, ConnURL: m.ConnURL}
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

// SetUsage publishes u, which must not be modified afterward.
func (s *Server) SetUsage(u *api.Usage) { s.usage.Store(u) }

// Usage returns the last published value, or nil if there is none.
func (s *Server) Usage() *api.Usage { return s.usage.Load() }
