package setup

import (
	"maps"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/hostfile"
)

func TestPossibleLoss(t *testing.T) {
	var status localStatus
	status.Xlog.Received, status.Xlog.Replayed, status.Xlog.ReplayedTimestamp = 0x20, 0x10, new("noon")
	for _, c := range []struct {
		leader string
		sync   election.SyncState
		want   string
	}{
		{"b", election.SyncState{Leader: "b", Standbys: []string{"a"}}, "none. b was the primary"},
		{"a", election.SyncState{Leader: "a", Standbys: []string{"b"}}, "none. b was a synchronous standby"},
		{"a", election.SyncState{Leader: "a", Standbys: []string{"b", "c"}, Quorum: 1}, "one of 2 quorum standbys"},
		{"a", election.SyncState{Leader: "a", Standbys: []string{"c"}}, "may lack"},
		{"c", election.SyncState{Leader: "a", Standbys: []string{"b"}}, "may lack"},
		{"a", election.SyncState{}, "ends at 0/20. Last replayed commit: noon"},
		{"", election.SyncState{}, "unknown"},
	} {
		last := new(cluster.State)
		last.LeaderEpoch.Holder, last.Sync = c.leader, c.sync
		got := possibleLoss("b", last, status)
		if !strings.Contains(got, c.want) || strings.Contains(got, "none") != strings.Contains(got, "unless") {
			t.Errorf("leader %q, %+v: got %q, want %q", c.leader, c.sync, got, c.want)
		}
	}
}

func TestRecovery_LeavesOneServer(t *testing.T) {
	snapshot := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"pgha":{"servers":3}}`)}}}
	r := recovery{host: &hostfile.Host{Name: "b"}, last: cluster.Decode(snapshot, "main")}
	if got, want := string(r.newKeys()[dcs.KeyConfig]), `{"pgha":{"servers":1}}`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRecovery_CopiesNoKeyOfTheElection(t *testing.T) {
	var snapshot dcs.Snapshot
	for _, key := range []string{
		dcs.KeyConfig, dcs.KeyFailsafe, dcs.KeyInitialize, dcs.KeyLeader, dcs.KeyEpoch, dcs.KeySync, dcs.VoteKey("a"),
		dcs.MemberKey("a"), dcs.MemberKey("b"), "pgha/accounts",
	} {
		snapshot.KVs = append(snapshot.KVs, dcs.KV{Key: key, Value: []byte("{}")})
	}
	r := recovery{host: &hostfile.Host{Name: "b"}, last: cluster.Decode(snapshot, "main")}
	keys := r.newKeys()
	got := strings.Join(slices.Sorted(maps.Keys(keys)), " ") + " " + string(keys[string(cluster.RemovedMembers)])
	if want := `config pgha/accounts pgha/recovery pgha/removed_members ["a"]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCheckUnreachable(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addresses := []string{l.Addr().String()}
	if checkUnreachable(t.Context(), addresses) == nil {
		t.Error("an open port was accepted")
	}
	_ = l.Close()
	if err := checkUnreachable(t.Context(), addresses); err != nil {
		t.Error(err)
	}
}
