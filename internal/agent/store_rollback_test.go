package agent

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// After etcd is restored from an older snapshot, the leader's state takes precedence, and the report lists the
// rewritten items.
func TestRolledBackItems_ListsRewrittenState(t *testing.T) {
	led := func(by string, standbys ...string) election.Cluster {
		return election.Cluster{
			Leader: election.Leader{Present: true, Name: by}, Sync: election.SyncState{Leader: by, Standbys: standbys},
		}
	}
	for name, c := range map[string]struct {
		was, is election.Cluster
		config  string // in the restored snapshot
		follows bool
		lost    string // expected prefix
		old     bool
	}{
		"nothing":        {was: led("a", "b"), is: led("a", "b"), config: `{"ttl":30}`},
		"the leader key": {was: led("a"), is: led("b"), config: `{"ttl":30}`, lost: "the leader key"},
		"configuration": {
			was: led("a"), is: led("a"), config: `{"ttl":20}`, lost: "the dynamic configuration", old: true,
		},
		"no configuration in the snapshot":           {was: led("a"), is: led("a")},
		"standby accepts the restored configuration": {was: led("b"), is: led("b"), config: `{"ttl":20}`, follows: true},
		"synchronous standbys": {
			was: led("a", "b"), is: led("a", "c"), config: `{"ttl":30}`, lost: "the synchronous standbys",
		},
	} {
		a := newIdleAgent(t, Options{})
		f, lost := &a.facts, ""
		if !c.follows {
			f.Leadership = election.LeaderLease{Revision: 90, Lease: 9}
		}
		c.was.Revision, c.is.Revision = 100, 50
		a.m.Snapshot(&c.was, []byte(`{"ttl":30}`), nil, func(member.Stored) bool { return false })
		a.m.Snapshot(&c.is, []byte(c.config), nil, func(is member.Stored) bool {
			lost = strings.Join(rolledBackItems(f, &is.Before), "; ")
			return false
		})
		if !strings.HasPrefix(lost, c.lost) || (lost == "") != (c.lost == "") || strings.Contains(lost, ";") ||
			f.Known.OldConfig != c.old {
			t.Errorf("%s: got rewritten items %q and OldConfig = %t", name, lost, f.Known.OldConfig)
		}
	}
}
