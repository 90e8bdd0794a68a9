package sim

import (
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// memberInfo holds the fields of a member key that change over time.
type memberInfo struct {
	state           election.MemberState
	role, data, api string
	tl              pgstate.Timeline
	lsn             pgstate.LSN
	// unchecked is set between a promotion and the next checkpoint.
	responding, standby, streaming, leaving, unchecked, hasData bool
	copies                                                      string
	// These are set only with Config.Health.
	upstream, degraded string
	refuses, crashLoop bool
	stalled, diskWorks bool
}

// Describe returns the value of this member's key. The value without WAL positions rarely changes and is cached.
func (s adapter) Describe(v *election.View, positions bool) []byte {
	l, held := &s.Local, v.LeaderLease.Held()
	is := memberInfo{
		state: s.Policy.PublishedState(s.Doing, l, s.Results), role: s.Policy.PublishedRole(&v.Local, held),
		data: v.Local.DataID, api: s.n.api, tl: l.Timeline, responding: s.Responding,
		standby: l.Role == pgstate.RoleStandby, streaming: l.Streaming, leaving: election.Leaving(v),
		copies:    election.Copies(v),
		hasData:   l.Data == election.DataCluster,
		unchecked: !s.w.cfg.Instant && held && v.Local.PromotedCheckpoint == pgstate.No,
	}
	if s.w.cfg.Health {
		s.describeHealth(v, &is)
	}
	if positions {
		is.lsn = l.LSN
		return is.encode(s.agent)
	}
	if s.cachedKey == nil || s.memberInfo != is {
		s.memberInfo, s.cachedKey = is, is.encode(s.agent)
	}
	return s.cachedKey
}

func (is memberInfo) encode(a *agent) []byte {
	m := dcs.MemberData{Tags: publishedTags(a.n.tags, is.leaving), Member: election.Member{
		ConnURL: "postgres://" + a.n.name + ":5432/postgres", APIURL: is.api, State: is.state, Role: is.role,
		Version: "4.1.4", PghaVersion: "1", Incarnation: a.inc, DataID: is.data,
		Upstream: is.upstream, Degraded: is.degraded, RefusesSessions: is.refuses, CrashLoop: is.crashLoop,
		Stalled: is.stalled, DiskWorks: is.diskWorks, Copies: is.copies,
	}}
	if !is.responding {
		if is.hasData {
			m.DownTimeline = is.tl
		}
		return dcs.EncodeMember(m)
	}
	m.Timeline, m.XlogLocation = is.tl, is.lsn
	if is.standby {
		m.ReceiveLSN, m.ReplayLSN = is.lsn, is.lsn
		if is.streaming && (a.n.tags.CloneFrom || a.n.tags.Zone != "" || a.w.cfg.Health || a.w.cfg.Upgrades) { // other members depend on it
			m.ReplicationState = "streaming"
		}
	} else if is.unchecked {
		m.CheckpointAfterPromote = pgstate.No
	}
	return dcs.EncodeMember(m)
}

func publishedTags(t election.Tags, leaving bool) map[string]any {
	m := map[string]any{}
	if leaving {
		m["nosync"] = true
	}
	if t.CloneFrom {
		m["clonefrom"] = true
	}
	if t.ReplicateFrom != "" {
		m["replicatefrom"] = t.ReplicateFrom
	}
	if t.Zone != "" {
		m["zone"] = t.Zone
	}
	if t.Node != "" {
		m["k8s_node"] = t.Node
	}
	if t.NoFailover {
		m["nofailover"] = true
	} else if t.FailoverPriority != 1 {
		m["failover_priority"] = t.FailoverPriority
	}
	return m
}
