// Package cluster is what people are told about a cluster: its members with their roles, what is wrong with a remedy for each, and
// whether a switchover may be done. It reads what the consensus store holds, and what members answer.
// pghactl and the REST interface share it.
package cluster

import (
	"net/url"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// State is what the store says about one cluster: decoded, with the fields of the raw values
// that only an operator looks at.
type State struct {
	election.Cluster
	Scope    string
	Snapshot dcs.Snapshot
	// Members has the same order and length as Cluster.Members.
	Members []Member
	Config  Config
}

// Member is one member with the fields that no decision rests on.
type Member struct {
	election.Member
	Tags             map[string]any // as published, custom ones included
	PendingReason    map[string]dcs.ParameterChange
	ScheduledRestart *ScheduledRestart
	CannotStart      string // what keeps its agent from starting; empty: nothing
}

// ScheduledRestart is a restart that waits for its hour (row D-41).
type ScheduledRestart struct {
	Schedule        string `json:"schedule"`
	Role            string `json:"role,omitempty"`
	PostgresVersion string `json:"postgres_version,omitempty"`
	RestartPending  bool   `json:"restart_pending,omitempty"`
}

// Config is the key with the dynamic configuration: as stored, and as the agents understand it.
type Config struct {
	Exists      bool
	Raw         []byte
	ModRevision int64
	// refused says why the agents do not take the text, and keep what they had; nil if they do.
	refused error

	LoopWait       time.Duration
	maximumLag     uint64
	Pause          bool
	SyncMode       string // "", "on" or "quorum"
	syncStrict     bool
	StandbyCluster bool
}

// Decode reads one cluster from what the store holds below its path.
func Decode(snap dcs.Snapshot, scope string) *State {
	c := &State{Cluster: dcs.Decode(snap), Scope: scope, Snapshot: snap}
	for _, m := range c.Cluster.Members {
		kv, _ := snap.Get(dcs.MemberKey(m.Name))
		c.Members = append(c.Members, decodeMember(m, kv))
	}
	kv, ok := snap.Get(dcs.KeyConfig)
	c.Config = decodeConfig(kv, ok, len(c.PatroniMembers()) > 0)
	return c
}

func decodeMember(m election.Member, kv dcs.KV) Member {
	data := dcs.DecodeMemberData(kv)
	out := Member{Member: m, Tags: data.Tags, PendingReason: data.PendingRestartReason}
	out.CannotStart, _ = data.PghaExtra[dcs.ExtraCannotStart].(string)
	if r := data.ScheduledRestart; r != nil && r.Schedule != "" {
		out.ScheduledRestart = &ScheduledRestart{
			Schedule: r.Schedule, Role: r.Role, PostgresVersion: r.PostgresVersion, RestartPending: r.RestartPending,
		}
	}
	return out
}

// decodeConfig reads the config key as the agents do. A text that they would refuse as a whole says
// nothing: they keep what they had.
func decodeConfig(kv dcs.KV, exists, patroniMembers bool) Config {
	out := Config{Exists: exists, Raw: kv.Value, ModRevision: kv.ModRevision}
	d := config.DefaultDynamic()
	if exists {
		read, _, err := config.ParseDynamic(kv.Value)
		if err == nil {
			d = read
		}
		out.refused = err
	}
	if patroniMembers {
		d = d.ForPatroniPeers()
	}
	out.LoopWait = d.LoopWait
	out.maximumLag = uint64(max(0, d.MaximumLagOnFailover))
	out.Pause = d.Pause
	out.syncStrict = d.SynchronousModeStrict
	out.StandbyCluster = d.StandbyCluster != nil
	if d.SynchronousMode != config.SyncOff && !out.StandbyCluster {
		out.SyncMode = d.SynchronousMode.String()
	}
	return out
}

// syncStandbys are the standbys that the sync key names. In a strictly synchronous cluster that has none it names nobody's name.
func (c *State) syncStandbys() []string {
	return slices.DeleteFunc(slices.Clone(c.Sync.Standbys), func(name string) bool { return name == election.StrictPlaceholder })
}

// WithoutStore says that the members are known from elsewhere.
func (c *State) WithoutStore() bool { return len(c.Snapshot.KVs) == 0 }

// LeadingMember returns the owner of the leader key, if it has a member key.
func (c *State) LeadingMember() (Member, bool) {
	if !c.Leader.Present {
		return Member{}, false
	}
	return c.Find(c.Leader.Name)
}

// Find looks a member up by its name.
func (c *State) Find(name string) (Member, bool) {
	i := slices.IndexFunc(c.Members, func(m Member) bool { return m.Name == name })
	if i < 0 {
		return Member{}, false
	}
	return c.Members[i], true
}

// IsLeader says that a member holds the leader key.
func (c *State) IsLeader(m Member) bool { return c.Leader.Present && c.Leader.Name == m.Name }

// PatroniMembers are the names of the members that pgha does not run.
func (c *State) PatroniMembers() []string {
	return c.names(func(m Member) bool { return !m.IsPgha() })
}

// IgnoringQuorum are the names of the members that would lead as if quorum commit were off.
func (c *State) IgnoringQuorum() []string {
	return c.names(func(m Member) bool { return dcs.IgnoresQuorum(m.Member) })
}

func (c *State) names(of func(Member) bool) (names []string) {
	for _, m := range c.Members {
		if of(m) {
			names = append(names, m.Name)
		}
	}
	return names
}

// DisplayRole is the role word of row R-064.
func (c *State) DisplayRole(m Member) string {
	return restapi.ClusterRole(restapi.ClusterView{Cluster: c.Cluster, SynchronousMode: c.Config.SyncMode, StandbyCluster: c.Config.StandbyCluster}, m.Member)
}

// DisplayState is the state word of row R-065: of a standby that runs, how it is fed.
func (c *State) DisplayState(m Member) string {
	if !c.IsLeader(m) && m.ReplicationState != "" {
		return m.ReplicationState
	}
	return string(m.State)
}

// Lag is how many bytes lsn is behind the leader's last published position. The second result is
// false if either is not known.
func (c *State) Lag(lsn election.LSN) (uint64, bool) {
	if lsn == 0 || c.Status.Optime == 0 {
		return 0, false
	}
	return election.Behind(c.Status.Optime, lsn), true
}

// Received is the position that failover decisions look at: what a member has, applied or not.
func (m Member) Received() election.LSN {
	return max(m.ReceiveLSN, m.ReplayLSN, m.XlogLocation)
}

// HostPort takes the server's address out of conn_url. The port is empty if it is not there.
func (m Member) HostPort() (host, port string) {
	u, err := url.Parse(m.ConnURL)
	if err != nil || u.Host == "" {
		return "", ""
	}
	return u.Hostname(), u.Port()
}
