package sim

import (
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// decoded returns the current content as decoded by the production codec. Snapshots share unchanged parts.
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

// refresh decodes one changed or deleted key into c. Keys that rarely change, or that affect the decoding of other
// keys, cause a full decode.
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
		c.Sync = is.Sync // the names already have the members' spelling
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

// replaced returns a copy of a sorted list in which the element with the given name is replaced or removed.
func replaced[T any](list, now []T, name string, nameOf func(T) string) []T {
	i, had := slices.BinarySearchFunc(list, name, func(x T, name string) int { return strings.Compare(nameOf(x), name) })
	end := i
	if had {
		end++
	}
	return slices.Concat(list[:i], now, list[end:])
}
