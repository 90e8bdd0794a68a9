package restapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// status returns the body that health checks and GET /patroni share.
func (m snapshot) status() api.Status {
	s := m.Server
	b := api.Status{
		State:           m.serverState(),
		Role:            s.Role,
		Replication:     m.Replication,
		Pause:           m.Pause,
		ClusterUnlocked: m.clusterUnlocked(),
		FailsafeActive:  m.failsafeActive(),
		Tags:            m.Tags,
		SystemID:        s.SystemID,
		PendingRestart:  m.PendingRestart,
		Patroni:         api.Identity{Version: m.Version, Scope: m.Scope, Name: m.Name},
		WatchdogFailed:  m.WatchdogFailed,
	}
	if !m.DCSLastSeen.IsZero() {
		b.DCSLastSeen = m.DCSLastSeen.Unix()
	}
	if m.PendingRestart {
		b.PendingReason = m.PendingRestartReason
	}
	if r := m.State.ScheduledRestart; r != nil {
		b.ScheduledRestart = &api.ScheduledRestart{
			Schedule: api.ISOTime(r.Schedule), Role: r.Role, PostgresVersion: r.PostgresVersion,
			Timeout: int64(r.Timeout.Seconds()), RestartPending: r.RestartPending,
		}
	}
	if s.Responding {
		m.serverStatus(&b)
	}
	return b
}

// serverStatus adds the fields that require a responding server.
func (m snapshot) serverStatus(b *api.Status) {
	s := m.Server
	if !s.StartTime.IsZero() {
		b.PostmasterStartTime = api.Stamp(s.StartTime)
	}
	b.ServerVersion = s.Version
	b.Timeline = s.Timeline
	if s.IsPrimary() {
		b.Xlog = api.Position{Known: true, Primary: true, Location: s.Location}
		return
	}
	b.Xlog = api.Position{Known: true, Received: s.ReceivedOrReplayed(), Replayed: s.Replayed, Paused: s.ReplayPaused}
	if !s.ReplayedTimestamp.IsZero() {
		b.Xlog.ReplayedTimestamp = new(api.Stamp(s.ReplayedTimestamp))
	}
	b.ReplicationState = s.ReplicationState
	if m.view {
		b.SyncStandby = m.View.SyncStandby
		b.QuorumStandby = m.View.QuorumStandby
	}
}

// pgha returns the pgha extension of GET /patroni.
func (m snapshot) pgha() api.PghaStatus {
	s := m.Server
	p := api.PghaStatus{
		Version:         m.PghaVersion,
		Incarnation:     m.Incarnation,
		DataIncarnation: s.DataIncarnation,
		Epoch:           m.Epoch,
		LeaderRemaining: m.leaderFor().Milliseconds(),
		Writable:        api.Tristate(s.Writable),
		ObservedAge:     m.age(s.ObservedAt),
		LatestEnd:       s.LatestEnd,
		ReplayingWAL:    s.ReplayingWAL,
		LostLeader:      m.LostLeader,
		Frozen:          m.frozen(),
		PromiseMS:       m.remaining(m.Fencer.PromiseUntil),
		Job:             m.job(),
		Rule:            m.Loop.Rule,
		ConfigRevision:  m.ConfigRevision,
		Timeline:        s.Timeline,

		RefusesSwitchover: m.RefusesSwitchover, RefusesFailover: m.RefusesFailover,
	}
	if m.view {
		p.Leader = m.View.Leader
	}
	if n := m.Pending; n.Expected {
		p.Pending = api.PendingCandidate(n)
	}
	if s.UpstreamSeen > 0 {
		p.UpstreamAge = new(m.age(s.UpstreamSeen))
	}
	return p
}

// age returns the milliseconds since t.
func (m snapshot) age(t election.Instant) int64 { return (m.now - t).Milliseconds() }

// remaining returns the milliseconds until t, or zero if it has passed.
func (m snapshot) remaining(t election.Instant) int64 { return max(0, -m.age(t)) }

func (m snapshot) frozen() *api.Freeze {
	if m.Server.Frozen == nil {
		return nil
	}
	f := *m.Server.Frozen
	f.AgeMS = m.age(f.Since)
	if !f.Proven {
		f.Timeline, f.LSN = 0, 0
	}
	return &f
}

func (m snapshot) job() api.Job {
	if m.Job == nil {
		return api.Job{}
	}
	j := *m.Job
	j.AgeMS = m.age(j.Started)
	if j.Total > 0 {
		j.Progress = min(1, float64(j.Done)/float64(j.Total))
	}
	return j
}

// encodeStatus encodes b. Only a tag that JSON cannot represent makes encoding fail, and such tags are omitted.
func encodeStatus(b api.Status) []byte {
	body, err := json.Marshal(b)
	if err != nil {
		b.Tags = api.EncodableTags(b.Tags)
		body, err = json.Marshal(b)
	}
	if err != nil {
		return []byte(`{}`)
	}
	return body
}

// getPatroni implements row R-034. Peers call it before they compete for the leader key, and so does pghactl. It
// observes the server again unless the last observation is very recent, because stale positions could make the wrong
// standby appear to be ahead.
func (s *Server) getPatroni(w http.ResponseWriter, r *http.Request) {
	if incarnation, isProbe := strings.CutPrefix(r.URL.RawQuery, api.DuplicateNameQuery); isProbe {
		if n, ok := s.node.(DuplicateNameObserver); ok && s.Authorize(r, api.Member) == nil {
			host, _, _ := net.SplitHostPort(r.RemoteAddr) // RemoteAddr always has this form
			if !n.DuplicateName(host, clip(incarnation)) {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
		}
	}
	m := observeAs(s.node, s.recentState(r.Context()))
	b := m.status()
	b.Pgha = m.pgha()
	s.write(w, http.StatusOK, typeJSON, spaced(encodeStatus(b)))
}

// recentState returns the state, after a new observation unless the last one is very recent.
func (s *Server) recentState(ctx context.Context) *api.State {
	st := s.node.State()
	if s.node.Now()-st.Server.ObservedAt <= maxObservationAge {
		return st
	}
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	return cmp.Or(s.node.Fresh(ctx), st)
}

// maxObservationAge is the age up to which an observation is reused. It limits the SQL that many pollers can cause.
const maxObservationAge = 50 * time.Millisecond

// getHistory implements row R-036.
func (s *Server) getHistory(w http.ResponseWriter) {
	m := observe(s.node)
	body := []byte(m.View.History)
	if !m.view || !beginsWith("[", body) {
		body = []byte("[]")
	}
	s.write(w, http.StatusOK, typeJSON, spaced(body))
}

// getStored serves a JSON object from the store unchanged (rows ). If allowStale is true, it also serves
// it from an expired view.
func (s *Server) getStored(
	w http.ResponseWriter, desc string, allowStale bool, field func(api.ViewState) json.RawMessage,
) {
	m := observe(s.node)
	doc := field(m.View)
	if !m.view && !allowStale || !isObject(doc) {
		s.writePage(w, http.StatusBadGateway, "there is no valid "+desc+" in the consensus store")
		return
	}
	s.write(w, http.StatusOK, typeJSON, spaced(doc))
}

func isObject(doc []byte) bool { return beginsWith("{", doc) }

func beginsWith(bracket string, doc []byte) bool {
	return bytes.HasPrefix(bytes.TrimLeft(doc, " \t\r\n"), []byte(bracket)) && json.Valid(doc)
}

// tagText formats a tag's value for comparison with a tag_ parameter (row R-031). Strings are unchanged and other
// values are lowercase.
func tagText(v any) string {
	switch v := v.(type) {
	case string:
		return v
	case nil:
		return "none"
	case bool:
		return strconv.FormatBool(v)
	case float64: // 1.0 keeps its decimal point
		text := strconv.FormatFloat(v, 'f', -1, 64)
		if !strings.Contains(text, ".") {
			text += ".0"
		}
		return text
	default:
		return strings.ToLower(fmt.Sprint(v))
	}
}
