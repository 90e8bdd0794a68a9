package dcs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/election"
)

// PrefixLoss holds one key for each time that a member discarded diverged WAL. No decision depends on these keys.
const PrefixLoss = "pgha/lost/"

// MaxLosses is the number of keys that are kept below PrefixLoss.
const MaxLosses = 50

// Loss describes WAL that a member discarded because the leader's history does not contain it. A former primary
// that had no such WAL records zero bytes.
type Loss struct {
	Member string `json:"member"`
	// Timeline is the last timeline that the two histories share.
	Timeline election.Timeline `json:"timeline"`
	Bytes    int64             `json:"bytes"`
	// Transactions is the number of commits in that WAL. AtLeast is true if some of the WAL could not be counted.
	Transactions int  `json:"transactions"`
	AtLeast      bool `json:"at_least,omitempty"`
	// Awaited is true if Member was the primary, and has found no setting and no canceled wait that let a commit
	// succeed without the synchronous standbys. It cannot see the settings of sessions.
	Awaited bool `json:"awaited,omitempty"`
}

// RecordLoss stores l, replacing an earlier record of the same member and timeline unless l has zero bytes. It deletes
// the oldest records in seen that exceed the limit.
func RecordLoss(seen Snapshot, l Loss) Txn {
	value, _ := json.Marshal(l) // cannot fail for these field types
	key := fmt.Sprintf("%s%d/%s", PrefixLoss, l.Timeline, l.Member)
	t := Txn{Then: []Op{put(key, value)}}
	if l.Bytes == 0 { // a member that has been rewound has no diverged WAL either
		t.If = []Cmp{absent(key)}
	}
	others := slices.DeleteFunc(lossKeys(seen), func(kv KV) bool { return kv.Key == key })
	for _, kv := range others[:max(0, len(others)+1-MaxLosses)] {
		t.Then = append(t.Then, del(kv.Key))
	}
	return t
}

// DecodeLosses returns the valid records in s, oldest first.
func DecodeLosses(s Snapshot) []Loss {
	var losses []Loss
	for _, kv := range lossKeys(s) {
		var l Loss
		if json.Unmarshal(kv.Value, &l) == nil {
			losses = append(losses, l)
		}
	}
	return losses
}

func lossKeys(s Snapshot) []KV {
	kvs := slices.DeleteFunc(slices.Clone(s.KVs), func(kv KV) bool { return !strings.HasPrefix(kv.Key, PrefixLoss) })
	slices.SortFunc(kvs, func(a, b KV) int { return cmp.Compare(a.ModRevision, b.ModRevision) })
	return kvs
}
