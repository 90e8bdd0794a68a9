package cluster

import (
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// The types in this file are the documented JSON and YAML output of pghactl (docs/reference/pghactl-output.md). Fields
// may be added, but not removed or renamed.

// View is a cluster as pghactl displays it.
type View struct {
	Cluster       string               `json:"cluster"`
	Namespace     string               `json:"namespace"`
	Headline      Headline             `json:"headline,omitzero"`
	SystemID      string               `json:"system_id,omitempty"`
	Bootstrap     string               `json:"bootstrap"`
	Leader        string               `json:"leader,omitempty"`
	LeaderLSN     string               `json:"leader_lsn,omitempty"`
	Pause         bool                 `json:"pause"`
	Synchronous   string               `json:"synchronous_mode"`
	SyncStandbys  []string             `json:"sync_standbys,omitempty"`
	QuorumConfig  *QuorumConfig        `json:"quorum_config,omitempty"`
	Votes         []Vote               `json:"votes,omitempty"`
	Members       []api.MemberStatus   `json:"members"`
	Missing       []MissingMember      `json:"missing_members,omitempty"`
	Etcd          []dcs.StoreMember    `json:"etcd_members,omitempty"`
	Switchover    *ScheduledSwitchover `json:"scheduled_switchover,omitempty"`
	Incidents     []Problem            `json:"incidents"` // the causes among Problems, most urgent first
	Problems      []Problem            `json:"problems"`
	StandbyOf     bool                 `json:"standby_cluster,omitempty"`
	StoreRevision int64                `json:"store_revision"`
	// FromAgents is true if the store was unavailable. The fields that only the store provides are then empty.
	FromAgents bool   `json:"from_agents,omitempty"`
	Source     *State `json:"-"`

	diagnosis *diagnosis
}

// ScheduledSwitchover is a switchover that is scheduled for a later time.
type ScheduledSwitchover struct {
	At   time.Time `json:"at"`
	From string    `json:"from,omitempty"`
	To   string    `json:"to,omitempty"`
}

// ViewOf returns the View of c. Lag is measured against the leader's last published position, as in failover decisions.
func ViewOf(c *State, namespace string) *View {
	v := &View{
		Cluster:       c.Scope,
		Namespace:     namespace,
		SystemID:      c.Initialize.SystemID,
		Bootstrap:     bootstrapState(c.Initialize.State),
		Pause:         c.Config.Pause,
		Synchronous:   c.Config.SyncMode,
		Members:       []api.MemberStatus{},
		Problems:      []Problem{},
		StandbyOf:     c.Config.StandbyCluster,
		StoreRevision: c.Revision,
		Source:        c,
	}
	if v.Synchronous == "" {
		v.Synchronous = "off"
	} else {
		v.SyncStandbys = c.syncStandbys()
		v.QuorumConfig = viewOfQuorumConfig(c)
	}
	v.Votes = activeVotes(c)
	if c.Leader.Present {
		v.Leader = c.Leader.Name
	}
	if c.Status.Optime != 0 {
		v.LeaderLSN = c.Status.Optime.String()
	}
	if c.SwitchoverScheduled() {
		v.Switchover = &ScheduledSwitchover{
			At:   c.Failover.ScheduledAt.UTC(),
			From: c.Failover.Leader,
			To:   c.Failover.Candidate,
		}
	}
	for _, m := range c.Members {
		v.Members = append(v.Members, c.describe(m))
	}
	return v
}

// describe adds to api.DescribeMember the fields that decisions do not depend on.
func (c *State) describe(m Member) api.MemberStatus {
	s := api.DescribeMember(c.view(), m.Member)
	s.PendingReason = m.PendingReason
	s.Tags = m.Tags
	if r := m.ScheduledRestart; r != nil {
		s.ScheduledRestart = &api.RestartSchedule{
			Schedule: r.Schedule, Role: r.Role, PostgresVersion: r.PostgresVersion, RestartPending: r.RestartPending,
		}
	}
	return s
}

func bootstrapState(s election.BootstrapState) string {
	switch s {
	case election.BootstrapNever:
		return "never"
	case election.BootstrapRunning:
		return "running"
	case election.BootstrapDone:
		return "done"
	default:
		return "unknown"
	}
}

// Identity returns the text that is shown in parentheses after the cluster's name (row L-13).
func (v *View) Identity() string {
	switch v.Bootstrap {
	case "done":
		return v.SystemID
	case "running":
		return "initializing"
	case "unknown":
		return "store unavailable"
	default:
		return "uninitialized"
	}
}

// QuorumConfig lists the votes that a quorum failover needs, as published by the leader.
type QuorumConfig struct {
	Epoch uint64     `json:"epoch"`
	Sets  []VoterSet `json:"sets"`
}

// VoterSet is one set of voters. If there are several, a quorum failover needs a quorum of each.
type VoterSet struct {
	Voters []string `json:"voters"`
	Wait   int      `json:"wait"`
	Quorum int      `json:"quorum"`
}

// Vote is a vote against the current leader, or for the next leader while there is none.
type Vote struct {
	Member         string           `json:"member"`
	Epoch          uint64           `json:"epoch"`
	LeaderRevision int64            `json:"leader_revision"`
	Timeline       pgstate.Timeline `json:"timeline"`
	LSN            string           `json:"lsn"`
}

func viewOfQuorumConfig(c *State) *QuorumConfig {
	e := c.Sync.QuorumConfig
	if c.Sync.Leader == "" || e == nil {
		return nil
	}
	v := &QuorumConfig{Epoch: e.Epoch, Sets: []VoterSet{}}
	for _, set := range e.Sets {
		v.Sets = append(v.Sets, VoterSet{Voters: set.Names(), Wait: set.Wait, Quorum: set.Quorum})
	}
	return v
}

// activeVotes returns the votes that were not withdrawn and are not against an earlier leader.
func activeVotes(c *State) []Vote {
	var out []Vote
	for _, vote := range c.Votes {
		if vote.LeaderRevision == 0 || c.Leader.Present && vote.LeaderRevision != c.Leader.ModRevision {
			continue
		}
		out = append(out, Vote{
			Member: vote.Name, Epoch: vote.Epoch, LeaderRevision: vote.LeaderRevision, Timeline: vote.Timeline,
			LSN: vote.LSN.String(),
		})
	}
	return out
}

// Describe returns a sentence that states what a commit waits for and how many votes a failover needs.
func (e QuorumConfig) Describe() string {
	switch len(e.Sets) {
	case 0:
		return "no standby can be promoted: none is known to have every commit"
	case 1:
		s := e.Sets[0]
		return fmt.Sprintf("a commit waits for %d of %s; a quorum failover needs %s",
			s.Wait, strings.Join(s.Voters, ", "), plural(s.Quorum, "vote"))
	}
	var needs []string
	for _, s := range e.Sets {
		if s.Quorum == len(s.Voters) {
			needs = append(needs, english.WordSeries(s.Voters, "and"))
		} else {
			needs = append(needs, fmt.Sprintf("any %d of %s", s.Quorum, strings.Join(s.Voters, ", ")))
		}
	}
	last := len(needs) - 1
	return fmt.Sprintf("the synchronous standbys are changing; meanwhile a quorum failover needs votes from both the "+
		"old set (%s) and the new set (%s)", strings.Join(needs[:last], "; "), needs[last])
}

func plural(n int, word string) string { return english.Plural(n, word, "") }

func (f *finder) inVotes() {
	against := "while there is no leader"
	if f.Leader.Present {
		against = "against " + f.Leader.Name
	}
	for _, vote := range activeVotes(f.State) {
		f.add(vote.Member, problem.New(problem.FailoverVote,
			"has frozen and voted %s; its WAL ends at %s on timeline %d", against, vote.LSN, vote.Timeline))
	}
}

// hasVoters reports whether any standby confirms commits, or is about to.
func (c *State) hasVoters() bool {
	if c.Sync.Leader == "" {
		return false
	}
	if e := c.Sync.QuorumConfig; e != nil && len(e.Sets) > 0 {
		return true
	}
	return len(c.syncStandbys()) > 0
}

// InSync reports whether the sync key lists the member as a synchronous standby.
func (c *State) InSync(name string) bool { return api.InSync(c.Sync, name) }
