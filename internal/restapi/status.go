package restapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Status is the body of health checks and of GET /patroni (rows ), followed by the pgha extension.
// Clients decode it too. A missing or malformed field is then zero, as is Pgha for a Patroni member.
type Status struct {
	State               election.MemberState        `json:"state"`
	PostmasterStartTime string                      `json:"postmaster_start_time,omitempty"`
	Role                string                      `json:"role"`
	ServerVersion       int                         `json:"server_version,omitempty"`
	Xlog                Position                    `json:"xlog,omitzero"`
	SyncStandby         bool                        `json:"sync_standby,omitempty"`
	QuorumStandby       bool                        `json:"quorum_standby,omitempty"`
	Timeline            pgstate.Timeline            `json:"timeline,omitempty"`
	ReplicationState    string                      `json:"replication_state,omitempty"`
	Replication         []ReplicationRow            `json:"replication,omitempty"`
	Pause               bool                        `json:"pause,omitempty"`
	ClusterUnlocked     bool                        `json:"cluster_unlocked,omitempty"`
	FailsafeActive      bool                        `json:"failsafe_mode_is_active,omitempty"`
	DCSLastSeen         int64                       `json:"dcs_last_seen"`
	Tags                map[string]any              `json:"tags,omitempty"`
	SystemID            string                      `json:"database_system_identifier,omitempty"`
	PendingRestart      bool                        `json:"pending_restart,omitempty"`
	PendingReason       map[string]pgoptions.Change `json:"pending_restart_reason,omitempty"`
	Patroni             Identity                    `json:"patroni"`
	ScheduledRestart    *scheduledRestart           `json:"scheduled_restart,omitempty"`
	WatchdogFailed      bool                        `json:"watchdog_failed,omitempty"`
	Pgha                PghaStatus                  `json:"pgha,omitzero"`
}

// AsCandidate returns the fields that determine whether the member would become the leader. A pgha member sets
// watchdog_failed whenever it is not eligible for an automatic failover, so the flag is honored only for Patroni.
func (s Status) AsCandidate() election.CandidateStatus {
	noFailover, _ := s.Tags["nofailover"].(bool)
	return election.CandidateStatus{
		Running: s.Xlog.Known, Primary: s.Role == RolePrimary, NoFailover: noFailover,
		WatchdogFailed:    s.WatchdogFailed && s.Pgha.Version == "",
		RefusesSwitchover: s.Pgha.RefusesSwitchover, RefusesFailover: s.Pgha.RefusesFailover,
	}
}

// Position holds the WAL position of a primary, or those of a standby (row R-045).
type Position struct {
	// Known is true if the member's PostgreSQL responded. Otherwise the agent is alive, but it is not a candidate.
	Known   bool `json:"-"`
	Primary bool `json:"-"` // only Location is encoded; not set by decoding

	Location          pgstate.LSN `json:"location,omitempty"`
	Received          pgstate.LSN `json:"received_location"`
	Replayed          pgstate.LSN `json:"replayed_location"`
	ReplayedTimestamp *string     `json:"replayed_timestamp"`
	Paused            bool        `json:"paused"`
}

// MarshalJSON encodes only the fields of the server's role.
func (p Position) MarshalJSON() ([]byte, error) {
	type plain Position
	if p.Primary {
		return json.Marshal(map[string]pgstate.LSN{"location": p.Location})
	}
	return json.Marshal(plain(p))
}

// UnmarshalJSON treats anything but an object as an unknown position.
func (p *Position) UnmarshalJSON(data []byte) error {
	type plain Position
	p.Known = DecodeObject(data, (*plain)(p))
	return nil
}

// Identity names a member and its Patroni version.
type Identity struct {
	Version string `json:"version"`
	Scope   string `json:"scope"`
	Name    string `json:"name"`
}

type scheduledRestart struct {
	Schedule        string `json:"schedule"`
	Role            string `json:"role,omitempty"`
	PostgresVersion string `json:"postgres_version,omitempty"`
	Timeout         int64  `json:"timeout,omitempty"`
	RestartPending  bool   `json:"restart_pending,omitempty"`
}

// PghaStatus holds the fields that pgha members exchange in addition to Patroni's. Only GET /patroni includes it,
// because its ages would make every health check body different. See State and ServerState for the fields.
type PghaStatus struct {
	Version         string      `json:"version"`
	Incarnation     string      `json:"incarnation,omitempty"`
	DataIncarnation string      `json:"data_incarnation,omitempty"`
	Epoch           uint64      `json:"epoch,omitempty"`
	Leader          string      `json:"leader,omitempty"` // according to this member's valid view
	LeaderRemaining int64       `json:"leader_remaining_ms,omitempty"`
	Writable        string      `json:"writable"` // yes, no, unknown
	ObservedAge     int64       `json:"observed_age_ms"`
	UpstreamAge     *int64      `json:"upstream_age_ms,omitempty"`
	LatestEnd       pgstate.LSN `json:"latest_end,omitempty"`
	ReplayingWAL    bool        `json:"replaying_wal,omitempty"`
	LostLeader      int64       `json:"lost_leader,omitempty"`
	Frozen          *Freeze     `json:"frozen,omitempty"`
	PromiseMS       int64       `json:"promise_remaining_ms,omitempty"`
	Job             Job         `json:"job,omitzero"`
	Rule            string      `json:"rule,omitempty"`
	ConfigRevision  int64       `json:"config_revision,omitempty"`
	// The reasons why this member would reject a request to become the leader. Omitted if it would accept.
	RefusesSwitchover string           `json:"refuses_switchover,omitempty"`
	RefusesFailover   string           `json:"refuses_failover,omitempty"`
	Timeline          pgstate.Timeline `json:"timeline,omitempty"` // known even if the server does not respond
	Pending           PendingCandidate `json:"eligible_soon,omitzero"`
}

// PendingCandidate is election.PendingCandidate with its JSON form.
type PendingCandidate struct {
	Expected bool             `json:"-"` // true if the object is present
	Timeline pgstate.Timeline `json:"timeline,omitempty"`
	LSN      pgstate.LSN      `json:"location,omitempty"`
}

// UnmarshalJSON treats anything but an object as absent.
func (p *PendingCandidate) UnmarshalJSON(data []byte) error {
	type plain PendingCandidate
	p.Expected = DecodeObject(data, (*plain)(p))
	return nil
}

// DecodeObject decodes data into v, and reports whether it is a JSON object. A field of an unexpected type is skipped,
// and does not affect the others (row D-75).
func DecodeObject(data []byte, v any) bool {
	err := json.Unmarshal(data, v)
	_, skipped := errors.AsType[*json.UnmarshalTypeError](err)
	return (err == nil || skipped) && bytes.HasPrefix(bytes.TrimSpace(data), []byte("{"))
}

// Freeze describes the freeze of a member that has voted or is about to. Epoch and LeaderRevision identify the leader
// epoch that it is directed against.
type Freeze struct {
	Epoch          uint64           `json:"epoch"`
	LeaderRevision int64            `json:"leader_revision"`
	Since          election.Instant `json:"-"`
	AgeMS          int64            `json:"age_ms"`
	Proven         bool             `json:"proven"` // no more WAL can arrive: it ends at Timeline and LSN
	Voted          bool             `json:"voted"`  // the vote is in the consensus store
	Timeline       pgstate.Timeline `json:"timeline,omitempty"`
	LSN            pgstate.LSN      `json:"lsn,omitempty"`
}

// Job describes a member's long-running job.
type Job struct {
	Kind     election.JobKind `json:"kind"`
	Detail   string           `json:"detail,omitempty"`
	Step     string           `json:"step,omitempty"` // what the job is waiting for, if it reports that
	Started  election.Instant `json:"-"`
	AgeMS    int64            `json:"age_ms"`
	Done     int64            `json:"done_bytes"`
	Total    int64            `json:"total_bytes,omitempty"` // zero if unknown, like the following fields
	Rate     float64          `json:"bytes_per_second,omitempty"`
	ETAMS    int64            `json:"eta_ms,omitempty"`
	Progress float64          `json:"progress,omitempty"` // 0 to 1
}

// status returns the body that health checks and GET /patroni share.
func (m snapshot) status() Status {
	s := m.Server
	b := Status{
		State:           m.serverState(),
		Role:            s.Role,
		Replication:     m.Replication,
		Pause:           m.Pause,
		ClusterUnlocked: m.clusterUnlocked(),
		FailsafeActive:  m.failsafeActive(),
		Tags:            m.Tags,
		SystemID:        s.SystemID,
		PendingRestart:  m.PendingRestart,
		Patroni:         Identity{m.Version, m.Scope, m.Name},
		WatchdogFailed:  m.WatchdogFailed,
	}
	if !m.DCSLastSeen.IsZero() {
		b.DCSLastSeen = m.DCSLastSeen.Unix()
	}
	if m.PendingRestart {
		b.PendingReason = m.PendingRestartReason
	}
	if r := m.State.ScheduledRestart; r != nil {
		b.ScheduledRestart = &scheduledRestart{
			Schedule: ISOTime(r.Schedule), Role: r.Role, PostgresVersion: r.PostgresVersion,
			Timeout: int64(r.Timeout.Seconds()), RestartPending: r.RestartPending,
		}
	}
	if s.Responding {
		m.serverStatus(&b)
	}
	return b
}

// serverStatus adds the fields that require a responding server.
func (m snapshot) serverStatus(b *Status) {
	s := m.Server
	if !s.StartTime.IsZero() {
		b.PostmasterStartTime = Stamp(s.StartTime)
	}
	b.ServerVersion = s.Version
	b.Timeline = s.Timeline
	if s.IsPrimary() {
		b.Xlog = Position{Known: true, Primary: true, Location: s.Location}
		return
	}
	b.Xlog = Position{Known: true, Received: s.received(), Replayed: s.Replayed, Paused: s.ReplayPaused}
	if !s.ReplayedTimestamp.IsZero() {
		b.Xlog.ReplayedTimestamp = new(Stamp(s.ReplayedTimestamp))
	}
	b.ReplicationState = s.ReplicationState
	if m.view {
		b.SyncStandby = m.View.SyncStandby
		b.QuorumStandby = m.View.QuorumStandby
	}
}

// pgha returns the pgha extension of GET /patroni.
func (m snapshot) pgha() PghaStatus {
	s := m.Server
	p := PghaStatus{
		Version:         m.PghaVersion,
		Incarnation:     m.Incarnation,
		DataIncarnation: s.DataIncarnation,
		Epoch:           m.Epoch,
		LeaderRemaining: m.leaderFor().Milliseconds(),
		Writable:        Tristate(s.Writable),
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
		p.Pending = PendingCandidate(n)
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

func (m snapshot) frozen() *Freeze {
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

func (m snapshot) job() Job {
	if m.Job == nil {
		return Job{}
	}
	j := *m.Job
	j.AgeMS = m.age(j.Started)
	if j.Total > 0 {
		j.Progress = min(1, float64(j.Done)/float64(j.Total))
	}
	return j
}

// Tristate returns t as responses show it.
func Tristate(t pgstate.Tristate) string {
	switch t {
	case pgstate.Yes:
		return "yes"
	case pgstate.No:
		return "no"
	default:
		return "unknown"
	}
}

// encodeStatus encodes b. Only a tag that JSON cannot represent makes encoding fail, and such tags are omitted.
func encodeStatus(b Status) []byte {
	body, err := json.Marshal(b)
	if err != nil {
		b.Tags = encodableTags(b.Tags)
		body, err = json.Marshal(b)
	}
	if err != nil {
		return []byte(`{}`)
	}
	return body
}

func encodableTags(tags map[string]any) map[string]any {
	kept := make(map[string]any, len(tags))
	for k, v := range tags {
		if _, err := json.Marshal(v); err == nil {
			kept[k] = v
		}
	}
	return kept
}

// getPatroni implements row R-034. Peers call it before they compete for the leader key, and so does pghactl. It
// observes the server again unless the last observation is very recent, because stale positions could make the wrong
// standby appear to be ahead.
func (s *Server) getPatroni(w http.ResponseWriter, r *http.Request) {
	if incarnation, isProbe := strings.CutPrefix(r.URL.RawQuery, DuplicateNameQuery); isProbe {
		if n, ok := s.node.(DuplicateNameObserver); ok && s.Authorize(r, Member) == nil {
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
func (s *Server) recentState(ctx context.Context) *State {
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

// getCluster implements row R-035.
func (s *Server) getCluster(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), queryTimeout)
	defer cancel()
	view, err := s.node.Cluster(ctx)
	if err != nil {
		s.writePage(w, http.StatusServiceUnavailable, "could not load the cluster state: "+err.Error())
		return
	}
	doc := DescribeCluster(view)
	if r.URL.RawQuery == AddressesQuery {
		doc.Pause, doc.ScheduledSwitchover = false, nil
		for i, m := range doc.Members {
			doc.Members[i] = ClusterMember{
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
func (s *Server) getStored(w http.ResponseWriter, desc string, allowStale bool, field func(ViewState) json.RawMessage) {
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

// Stamp formats a timestamp, such as a server's start time, as Patroni's responses do (row R-042).
func Stamp(t time.Time) string {
	return t.UTC().Format("2006-01-02 15:04:05.000000-07:00")
}

// ISOTime formats a schedule with a numeric zone, for the API and the consensus store. Not every client accepts the
// suffix Z.
func ISOTime(t time.Time) string {
	return t.Format("2006-01-02T15:04:05.999999-07:00")
}
