package cluster

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/restapi"
)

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
func (c *State) InSync(name string) bool { return restapi.InSync(c.Sync, name) }
