package dcs

import (
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// maxSets and maxVoters limit a decoded quorum configuration. Larger ones are treated as invalid.
const (
	maxSets   = 64
	maxVoters = 128
)

// decodeQuorumConfig decodes pgha's part of the sync key. Any invalid field invalidates all of it, which is safe:
// without it no quorum failover takes place.
func decodeQuorumConfig(v any) *election.QuorumConfig {
	m, ok := v.(map[string]any)
	if !ok {
		return nil
	}
	epoch, ok := asUint(m["epoch"])
	sets, isList := m["sets"].([]any)
	validSets := isList && len(sets) <= maxSets
	if !ok || epoch == 0 || !validSets {
		return nil
	}
	e := election.QuorumConfig{Epoch: epoch, LeaderData: asString(m["leader_data"])}
	for _, raw := range sets {
		set, ok := decodeVoterSet(raw)
		if !ok {
			return nil
		}
		e.Sets = append(e.Sets, set)
	}
	return &e
}

// decodeVoterSet decodes one set. The quorum must be between 1 and the number of voters.
func decodeVoterSet(v any) (election.VoterSet, bool) {
	m, _ := v.(map[string]any)
	voters, _ := m["voters"].([]any)
	wait, okWait := asUint(m["wait"])
	quorum, okQuorum := asUint(m["quorum"])
	n := uint64(len(voters))
	validSize := n != 0 && n <= maxVoters
	validQuorum := okQuorum && quorum != 0 && quorum <= n
	validWait := okWait && wait <= n
	if !validSize || !validQuorum || !validWait {
		return election.VoterSet{}, false
	}
	set := election.VoterSet{Wait: int(wait), Quorum: int(quorum)}
	for _, raw := range voters {
		voter, _ := raw.(map[string]any)
		name, data := asString(voter["name"]), asString(voter["data"])
		if name == "" || data == "" {
			return election.VoterSet{}, false
		}
		set.Voters = append(set.Voters, pgstate.Voter{Name: name, Data: data})
	}
	slices.SortFunc(set.Voters, func(a, b pgstate.Voter) int { return strings.Compare(a.Name, b.Name) })
	for i := 1; i < len(set.Voters); i++ {
		if set.Voters[i].Name == set.Voters[i-1].Name {
			return election.VoterSet{}, false // a duplicate would be counted twice
		}
	}
	return set, true
}

type quorumConfigJSON struct {
	Epoch      uint64         `json:"epoch"`
	LeaderData string         `json:"leader_data"`
	Sets       []voterSetJSON `json:"sets"`
}

type voterSetJSON struct {
	Voters []voterJSON `json:"voters"`
	Wait   int         `json:"wait"`
	Quorum int         `json:"quorum"`
}

type voterJSON struct {
	Name string `json:"name"`
	Data string `json:"data"`
}

// newQuorumConfigJSON leaves no list nil, which would be encoded as null.
func newQuorumConfigJSON(c election.QuorumConfig) *quorumConfigJSON {
	out := &quorumConfigJSON{Epoch: c.Epoch, LeaderData: c.LeaderData, Sets: []voterSetJSON{}}
	for _, s := range c.Sets {
		set := voterSetJSON{Voters: []voterJSON{}, Wait: s.Wait, Quorum: s.Quorum}
		for _, v := range s.Voters {
			set.Voters = append(set.Voters, voterJSON{Name: v.Name, Data: v.Data})
		}
		out.Sets = append(out.Sets, set)
	}
	return out
}

// DecodeVote decodes a pgha/vote/<name> key. A withdrawn or invalid vote has no LeaderRevision.
func DecodeVote(kv KV) election.Vote {
	m, _ := parseObject(kv.Value)
	epoch, _ := asUint(m["epoch"])
	vote := election.Vote{
		Name:           strings.TrimPrefix(kv.Key, PrefixVote),
		Data:           asString(m["data"]),
		Epoch:          epoch,
		LeaderRevision: asRevision(m["leader_revision"]),
		Timeline:       asTimeline(m["timeline"]),
		LSN:            asLSN(m["lsn"]),
		Restarted:      m["restarted"] == true,
		ModRevision:    kv.ModRevision,
	}
	hasLeader := vote.Epoch != 0 && vote.LeaderRevision != 0
	hasPosition := vote.Data != "" && vote.Timeline != 0 && vote.LSN != 0
	if !hasLeader || !hasPosition {
		return election.Vote{Name: vote.Name, ModRevision: kv.ModRevision}
	}
	return vote
}

type voteJSON struct {
	Data           string           `json:"data"`
	Epoch          uint64           `json:"epoch"`
	LeaderRevision int64            `json:"leader_revision"`
	Timeline       pgstate.Timeline `json:"timeline"`
	LSN            pgstate.LSN      `json:"lsn"`
	Restarted      bool             `json:"restarted,omitempty"`
}

// EncodeVote encodes a pgha/vote/<name> key. A withdrawn vote is {}.
func EncodeVote(v election.Vote) []byte {
	if v.LeaderRevision == 0 {
		return []byte(emptyObject)
	}
	return encodeJSON(voteJSON{
		Data:           v.Data,
		Epoch:          v.Epoch,
		LeaderRevision: v.LeaderRevision,
		Timeline:       v.Timeline,
		LSN:            v.LSN,
		Restarted:      v.Restarted,
	})
}

// CastVote publishes the end of the frozen WAL. It requires that the leader key, the leader epoch, the quorum
// configuration and the member's own vote key are unchanged since seen.
func CastVote(seen election.Cluster, vote election.Vote) Txn {
	own, _ := seen.Vote(vote.Name)
	return Txn{
		If: []Cmp{
			at(KeyLeader, seen.Leader.ModRevision),
			at(KeyEpoch, seen.LeaderEpoch.ModRevision),
			at(KeySync, seen.Sync.ModRevision),
			at(VoteKey(vote.Name), own.ModRevision),
		},
		Then: []Op{put(VoteKey(vote.Name), EncodeVote(vote))},
	}
}

// WithdrawVote empties a member's vote key at the observed revision, which is zero if the key was absent. A vote in
// flight compares the same revision, so it cannot be applied once this transaction is confirmed (hazard 1 in
// docs/development/proofs.md). A nonzero leaderRevision also requires that the leader that was voted against still holds
// the key.
func WithdrawVote(name string, voteRevision, leaderRevision int64) Txn {
	t := Txn{
		If:   []Cmp{at(VoteKey(name), voteRevision)},
		Then: []Op{put(VoteKey(name), EncodeVote(election.Vote{}))},
	}
	if leaderRevision != 0 {
		t.If = append(t.If, at(KeyLeader, leaderRevision))
	}
	return t
}

// QuorumFailover replaces or creates the leader key based on the counted votes. It compares everything that the count
// depends on: the leader key or its absence, the leader epoch, the quorum configuration, the failsafe set, and the
// revision of each vote (hazard 1 in docs/development/proofs.md). It starts the next leader epoch and publishes a quorum
// configuration that inherits the old one. It deletes nothing.
func QuorumFailover(self string, lease election.LeaseID, seen election.Cluster, t election.QuorumFailover) Txn {
	txn := Txn{
		If: []Cmp{
			at(KeyLeader, t.Over),
			at(KeyEpoch, seen.LeaderEpoch.ModRevision),
			at(KeySync, seen.Sync.ModRevision),
			at(KeyFailsafe, seen.FailsafeRev),
		},
		Then: []Op{
			putUnder(KeyLeader, []byte(self), lease),
			put(KeyEpoch, EncodeLeaderEpoch(t.LeaderEpoch)),
			put(KeySync, EncodeSync(t.Sync)),
		},
	}
	for _, vote := range t.Votes {
		txn.If = append(txn.If, at(VoteKey(vote.Name), vote.ModRevision))
	}
	return txn
}
