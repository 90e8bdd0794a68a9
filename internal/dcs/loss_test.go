package dcs

import (
	"fmt"
	"testing"
)

func TestRecordLoss_DeletesOldestRecord(t *testing.T) {
	t.Parallel()
	seen := Snapshot{KVs: []KV{{Key: KeyConfig, ModRevision: 1}}}
	for i := range MaxLosses {
		seen.KVs = append(seen.KVs, KV{Key: fmt.Sprintf("%s%d/a", PrefixLoss, i+1), ModRevision: int64(i + 2)})
	}
	if ops := RecordLoss(seen, Loss{Member: "a", Timeline: 1}).Then; len(ops) != 1 {
		t.Errorf("replacing a record: got %+v, want one write", ops)
	}
	ops := RecordLoss(seen, Loss{Member: "b", Timeline: 99}).Then
	if len(ops) != 2 || !ops[1].Delete || ops[1].Key != PrefixLoss+"1/a" {
		t.Errorf("adding a record: got %+v, want a write and the deletion of the oldest", ops)
	}
}
