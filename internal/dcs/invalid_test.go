package dcs

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// Every invalid key is reported, and no value that an agent of any version writes.
func TestFindInvalidKeys(t *testing.T) {
	keys := []string{
		KeyConfig, KeyFailover, KeyFailsafe, KeyHistory, KeyInitialize, KeyLeader, MemberKey("ghost"),
		KeyEpoch, KeyRelease, KeyStatus, KeySync,
	}
	var bad Snapshot
	for _, key := range keys {
		bad.KVs = append(bad.KVs, KV{Key: key, Value: []byte("{garbage \xff\x00")})
	}
	var named []string
	for _, g := range FindInvalidKeys(bad) {
		named = append(named, g.Key)
	}
	if !slices.Equal(named, keys) {
		t.Errorf("reported %q, want %q", named, keys)
	}
	for key, values := range map[string][]string{
		KeyConfig: {`{"ttl":30}`}, KeyFailover: {`{}`, `{"leader":"a"}`, "a:b", ""}, KeyFailsafe: {`{}`, `{"a":"http://a"}`},
		KeyHistory: {"[]"}, KeyInitialize: {"", "7321456789012345678"}, KeyStatus: {"5", `{"optime":5}`},
		KeySync: {`{"leader":null,"sync_standby":null}`, ""}, MemberKey("a"): {`{"state":"running"}`, "postgres://h:1/d"},
		"pgha/of/the/future": {"x"},
	} {
		for _, value := range values {
			if got := FindInvalidKeys(Snapshot{KVs: []KV{{Key: key, Value: []byte(value)}}}); len(got) > 0 {
				t.Errorf("valid value reported: %s", got)
			}
		}
	}
	for lease, want := range map[election.LeaseID]int{5: 0, 0: 1} { // a key without a lease never expires
		if got := FindInvalidKeys(Snapshot{KVs: []KV{{Key: KeyLeader, Value: []byte("a"), Lease: lease}}}); len(got) != want {
			t.Errorf("lease %d: got %v", lease, got)
		}
	}
}
