package sim

import (
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// decoded is the present content as the codec reads it. Snapshots share what did not change.
func (s *store) decoded() *election.Cluster {
	if s.cluster != nil && s.cluster.Revision == s.rev {
		return s.cluster
	}
	c := new(election.Cluster)
	if s.cluster == nil {
		*c = dcs.Decode(s.snapshot())
	} else {
		*c = *s.cluster
		c.Revision = s.rev
		for _, key := range s.dirty {
			s.refresh(c, key)
		}
	}
	s.cluster, s.dirty = c, s.dirty[:0]
	return c
}

// refresh reads one key anew. One that is gone reads as one that never was. Those that are not named here change too seldom to be worth
// it, or change the reading of others.
func (s *store) refresh(c *election.Cluster, key string) {
	var alone dcs.Snapshot
	if k, ok := s.get(key); ok {
		alone.KVs = []dcs.KV{k}
	}
	is, at := dcs.Decode(alone), strings.LastIndexByte(key, '/')+1
	switch prefix, name := key[:at], key[at:]; {
	case key == dcs.KeyLeader:
		c.Leader = is.Leader
	case key == dcs.KeyConfig:
		c.ConfigRev = is.ConfigRev
	case key == dcs.KeyStatus:
		c.Status = is.Status
	case key == dcs.KeySync:
		c.Sync = is.Sync // with names that are spelled as the members spell theirs
	case key == dcs.KeyFailsafe:
		c.Failsafe, c.FailsafeRev = is.Failsafe, is.FailsafeRev
	case key == dcs.KeyEpoch:
		c.LeaderEpoch = is.LeaderEpoch
	case key == dcs.KeyRelease:
		c.Release = is.Release
	case key == dcs.KeyFailover:
		c.Failover = is.Failover
	case key == dcs.KeyHistory:
		c.History, c.HistorySeen, c.HistoryRev = is.History, is.HistorySeen, is.HistoryRev
	case prefix == dcs.PrefixVote:
		c.Votes = replaced(c.Votes, is.Votes, name, func(v election.Vote) string { return v.Name })
	case prefix == dcs.PrefixOffer:
		c.Offers = replaced(c.Offers, is.Offers, name, func(o election.Offer) string { return o.Name })
	case prefix == dcs.PrefixMembers:
		c.Members = replaced(c.Members, is.Members, name, func(m election.Member) string { return m.Name })
	default:
		*c = dcs.Decode(s.snapshot())
	}
}

// replaced gives a sorted list with another element of a name, or none. The list itself stays as it is.
func replaced[T any](list, now []T, name string, nameOf func(T) string) []T {
	i, had := slices.BinarySearchFunc(list, name, func(x T, name string) int { return strings.Compare(nameOf(x), name) })
	end := i
	if had {
		end++
	}
	return slices.Concat(list[:i], now, list[end:])
}
