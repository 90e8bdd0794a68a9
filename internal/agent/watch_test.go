package agent

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// A leader whose store was restored from an older copy writes its configuration back. If another one leads before it has, that
// one's counts: two members would go by different ones, one of which may be paused.
func TestAnOldConfigurationCountsOnceAnotherLeads(t *testing.T) {
	a := idle(t, Options{})
	a.facts.Own = election.Own{Revision: 90, Lease: 9}
	news := func(revision int64, leader string, since int64, ttl string) time.Duration {
		a.takeSnapshot(dcs.Snapshot{Revision: revision, KVs: []dcs.KV{
			{Key: dcs.KeyLeader, Value: []byte(leader), ModRevision: since, Lease: 9},
			{Key: dcs.KeyConfig, Value: []byte(`{"ttl": ` + ttl + `}`), ModRevision: 5},
		}}, nil)
		return a.facts.Dynamic.TTL
	}
	news(100, "a", 90, "25")
	if got := news(50, "a", 40, "40"); got != 25*time.Second {
		t.Errorf("the leader took over an old ttl: %s", got)
	}
	if got := news(51, "a", 51, "40"); got != 25*time.Second {
		t.Errorf("with its key put back it took over an old ttl: %s", got)
	}
	if got := news(60, "b", 60, "40"); got != 40*time.Second {
		t.Errorf("another one leads, and this member goes by a ttl of its own: %s", got)
	}
}

// A standby that shares its name with a stranger streams under one of its own, for as long as it streams: the files of the primary
// that it becomes are not written anew with each news of the store.
func TestFilesAreWrittenAnewForAnotherNameOnly(t *testing.T) {
	a := idle(t, Options{})
	a.facts.Config.PostgreSQL.ConnectAddress = "10.0.0.1:5432"
	own := postgres.OwnName("a", "10.0.0.1:5432")
	for _, tc := range []struct {
		name     string
		upstream member.Upstream
		again    bool
	}{
		{"it streams under its own name", member.Upstream{Name: "b", CallMe: own}, false},
		{"it streams under the name that a stranger has, too", member.Upstream{Name: "b"}, true},
		{"it streams no more", member.Upstream{}, false},
	} {
		a.facts.AppliedConfig, a.facts.Upstream = 1, tc.upstream
		a.takeSnapshot(dcs.Snapshot{Revision: a.facts.Snapshot.Revision + 1, KVs: []dcs.KV{
			{Key: dcs.KeyLeader, Value: []byte("b"), ModRevision: 1, Lease: 1},
			{Key: dcs.MemberKey("b"), Value: []byte(`{"conn_url":"postgres://10.0.0.2:5432/postgres","pgha":{"apart":"a"}}`), ModRevision: 1},
		}}, nil)
		if again := a.facts.AppliedConfig == 0; again != tc.again {
			t.Errorf("%s: the files are to be written again: %t", tc.name, again)
		}
	}
}
