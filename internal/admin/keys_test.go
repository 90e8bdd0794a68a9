package admin

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

func TestDeleteKey_ChangedAfterConfirmation(t *testing.T) {
	for _, c := range []struct {
		key, value, changed string
		deleted             bool
	}{
		{dcs.KeyInitialize, "", dcs.KeyInitialize, false}, // the bootstrap finished
		{dcs.KeyFailsafe, "{}", dcs.KeyLeader, false},     // a leader was elected
		{dcs.KeyFailsafe, "{}", dcs.KeyStatus, true},
		{dcs.KeyLeader, "written without a lease", dcs.KeyStatus, true},
	} {
		store := memory.NewServer(func() time.Duration { return 0 }).Store("/c")
		put := func(key, value string) {
			if _, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}}); err != nil {
				t.Fatal(err)
			}
		}
		put(c.key, c.value)
		client := New(Options{Scope: "c", Store: store})
		state, err := client.Load(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		put(c.changed, "7321456789012345678")
		deleteErr := client.DeleteKey(t.Context(), state, c.key)
		after, err := store.Load(t.Context())
		if _, exists := after.Get(c.key); err != nil || exists == c.deleted || (deleteErr == nil) != c.deleted {
			t.Errorf("%+v: the key exists: %t; errors: %v, %v", c, exists, deleteErr, err)
		}
	}
}

func TestCheckKeyDeletion_MemberKey(t *testing.T) {
	for _, lease := range []election.LeaseID{0, 7} {
		kv := dcs.KV{Key: dcs.MemberKey("a"), Value: []byte("invalid"), ModRevision: 1, Lease: lease}
		_, err := CheckKeyDeletion(cluster.Decode(dcs.Snapshot{KVs: []dcs.KV{kv}}, "c"), kv.Key)
		if refused := err != nil; refused != (lease != 0) {
			t.Errorf("lease %d: got %v", lease, err)
		}
	}
}

func TestCheckKeyDeletion_KeepsTheAuditTrail(t *testing.T) {
	kv := dcs.KV{Key: string(history.Key), Value: []byte("{}"), ModRevision: 1}
	if _, err := CheckKeyDeletion(cluster.Decode(dcs.Snapshot{KVs: []dcs.KV{kv}}, "c"), kv.Key); err == nil {
		t.Error("the audit trail and the records of data loss may be deleted")
	}
}
