package agent

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// After a rollback of the store, the leader rewrites its configuration. If another member becomes the leader first,
// that member's configuration applies. Otherwise the two would use different configurations, and only one might be
// paused.
func TestApplySnapshot_RestoredConfigAppliesUnderNewLeader(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.facts.Leadership = election.LeaderLease{Revision: 90, Lease: 9}
	apply := func(revision int64, leader string, since int64, ttl string) time.Duration {
		a.applySnapshot(dcs.Snapshot{Revision: revision, KVs: []dcs.KV{
			{Key: dcs.KeyLeader, Value: []byte(leader), ModRevision: since, Lease: 9},
			{Key: dcs.KeyConfig, Value: []byte(`{"ttl": ` + ttl + `}`), ModRevision: 5},
		}}, nil)
		return a.facts.Dynamic.TTL
	}
	apply(100, "a", 90, "25")
	if got := apply(50, "a", 40, "40"); got != 25*time.Second {
		t.Errorf("leader applied the restored ttl %s", got)
	}
	if got := apply(51, "a", 51, "40"); got != 25*time.Second {
		t.Errorf("leader applied the restored ttl %s after rewriting its key", got)
	}
	if got := apply(60, "b", 60, "40"); got != 40*time.Second {
		t.Errorf("member kept ttl %s under a new leader, want 40s", got)
	}
}

// A standby that shares its name with an unknown standby uses a unique name while it streams. After its promotion, the
// configuration files must not be rewritten on every store update.
func TestApplySnapshot_RewritesConfigOnlyWhenStreamNameChanges(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.facts.Config.PostgreSQL.ConnectAddress = "10.0.0.1:5432"
	uniqueName := postgres.UniqueName("a", "10.0.0.1:5432")
	for _, tc := range []struct {
		name     string
		upstream member.Upstream
		again    bool
	}{
		{"streaming under its unique name", member.Upstream{Name: "b", StreamName: uniqueName}, false},
		{"streaming under the ambiguous name", member.Upstream{Name: "b"}, true},
		{"no longer streaming", member.Upstream{}, false},
	} {
		a.facts.AppliedConfig, a.facts.Upstream = 1, tc.upstream
		a.applySnapshot(dcs.Snapshot{Revision: a.facts.Snapshot.Revision + 1, KVs: []dcs.KV{
			{Key: dcs.KeyLeader, Value: []byte("b"), ModRevision: 1, Lease: 1},
			{
				Key: dcs.MemberKey("b"), Value: []byte(`{"conn_url":"postgres://10.0.0.2:5432/postgres","pgha":{"uniquely_named":"a"}}`), ModRevision: 1,
			},
		}}, nil)
		if again := a.facts.AppliedConfig == 0; again != tc.again {
			t.Errorf("%s: unexpected configuration invalidated = %t", tc.name, again)
		}
	}
}
