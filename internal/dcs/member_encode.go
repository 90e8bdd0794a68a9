package dcs

import (
	"encoding/json"
	"strconv"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

type memberJSON struct {
	ConnURL                string                      `json:"conn_url"`
	APIURL                 string                      `json:"api_url"`
	State                  election.MemberState        `json:"state"`
	Role                   string                      `json:"role"`
	Version                string                      `json:"version"`
	ProxyURL               string                      `json:"proxy_url,omitempty"`
	CheckpointAfterPromote *bool                       `json:"checkpoint_after_promote,omitempty"`
	Tags                   json.RawMessage             `json:"tags,omitempty"`
	PendingRestart         bool                        `json:"pending_restart,omitempty"`
	PendingRestartReason   map[string]pgoptions.Change `json:"pending_restart_reason,omitempty"`
	XlogLocation           pgstate.LSN                 `json:"xlog_location,omitempty"`
	ReplayLSN              pgstate.LSN                 `json:"replay_lsn,omitempty"`
	ReceiveLSN             pgstate.LSN                 `json:"receive_lsn,omitempty"`
	ReplicationState       string                      `json:"replication_state,omitempty"`
	Timeline               pgstate.Timeline            `json:"timeline,omitempty"`
	ScheduledRestart       *scheduledRestartJSON       `json:"scheduled_restart,omitempty"`
	Pause                  bool                        `json:"pause,omitempty"`
	Pgha                   *memberPghaJSON             `json:"pgha,omitempty"`
}

type memberPghaJSON struct {
	Version         string           `json:"version"`
	Incarnation     string           `json:"incarnation,omitempty"`
	DataID          string           `json:"data,omitempty"`
	Empty           bool             `json:"empty,omitempty"`
	DownTimeline    pgstate.Timeline `json:"timeline,omitempty"`
	StreamName      string           `json:"stream_name,omitempty"`
	Receiver        string           `json:"receiver,omitempty"`
	UsesSlot        bool             `json:"uses_slot,omitempty"`
	UniquelyNamed   string           `json:"uniquely_named,omitempty"`
	Upstream        string           `json:"upstream,omitempty"`
	Degraded        string           `json:"degraded,omitempty"`
	Copies          string           `json:"slot_copies,omitempty"`
	RefusesSessions bool             `json:"refuses_sessions,omitempty"`
	Behind          bool             `json:"behind,omitempty"`
	CrashLoop       bool             `json:"crash_loop,omitempty"`
	Stalled         bool             `json:"stalled,omitempty"`
	DiskWorks       bool             `json:"disk_works,omitempty"`
	CannotStart     string           `json:"cannot_start,omitempty"`
	Declared        string           `json:"declared,omitempty"`
}

type scheduledRestartJSON struct {
	Schedule            string `json:"schedule,omitempty"`
	PostmasterStartTime string `json:"postmaster_start_time,omitempty"`
	Role                string `json:"role,omitempty"`
	PostgresVersion     string `json:"postgres_version,omitempty"`
	Timeout             any    `json:"timeout,omitempty"`
	RestartPending      bool   `json:"restart_pending,omitempty"`
}

// EncodeMember encodes the value of members/<name> compactly, in Patroni's field order and without empty fields (rows
// D-25 to D-42).
func EncodeMember(m MemberData) []byte {
	out := memberJSON{
		ConnURL:          m.ConnURL,
		APIURL:           m.APIURL,
		State:            m.State,
		Role:             m.Role,
		Version:          m.Version,
		ProxyURL:         m.ProxyURL,
		PendingRestart:   m.PendingRestart,
		XlogLocation:     m.XlogLocation,
		ReplayLSN:        m.ReplayLSN,
		ReceiveLSN:       m.ReceiveLSN,
		ReplicationState: m.ReplicationState,
		Timeline:         m.Timeline,
		Pause:            m.Pause,
	}
	if m.CheckpointAfterPromote == pgstate.No {
		out.CheckpointAfterPromote = new(false)
	}
	if len(m.Tags) > 0 {
		out.Tags = encodeJSON(m.Tags) // separately, so that a tag such as NaN cannot invalidate the whole key
	}
	if m.PendingRestart {
		out.PendingRestartReason = m.PendingRestartReason
	}
	if m.ScheduledRestart != nil {
		out.ScheduledRestart = newScheduledRestartJSON(*m.ScheduledRestart)
	}
	if m.PghaVersion != "" {
		out.Pgha = newMemberPghaJSON(m)
	}
	return encodeJSON(out)
}

func newMemberPghaJSON(m MemberData) *memberPghaJSON {
	return &memberPghaJSON{
		Version:         m.PghaVersion,
		Incarnation:     m.Incarnation,
		DataID:          m.DataID,
		Empty:           m.Empty,
		DownTimeline:    m.DownTimeline,
		StreamName:      m.Stream.UniqueName,
		Receiver:        m.Stream.Receiver,
		UsesSlot:        m.Stream.Slot,
		UniquelyNamed:   m.Stream.UniquelyNamed,
		Upstream:        m.Upstream,
		Degraded:        m.Degraded,
		Copies:          m.Copies,
		RefusesSessions: m.RefusesSessions,
		Behind:          m.Behind,
		CrashLoop:       m.CrashLoop,
		Stalled:         m.Stalled,
		DiskWorks:       m.DiskWorks,
		CannotStart:     m.CannotStart,
		Declared:        m.Declared,
	}
}

func newScheduledRestartJSON(r ScheduledRestart) *scheduledRestartJSON {
	out := &scheduledRestartJSON{
		Schedule:            r.Schedule,
		PostmasterStartTime: r.PostmasterStartTime,
		Role:                r.Role,
		PostgresVersion:     r.PostgresVersion,
		RestartPending:      r.RestartPending,
	}
	if seconds, err := strconv.ParseUint(r.Timeout, 10, 31); err == nil {
		out.Timeout = seconds
	} else if r.Timeout != "" {
		out.Timeout = r.Timeout
	}
	return out
}
