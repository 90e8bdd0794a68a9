package cluster

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
)

// storedMembers returns a store with the cases in which pghactl and GET /cluster describe a member differently.
func storedMembers(config, status string) dcs.Snapshot {
	var s dcs.Snapshot
	for _, kv := range [][2]string{
		{dcs.KeyConfig, config},
		{dcs.KeyLeader, "a"},
		{dcs.MemberKey("a"), `{"conn_url":"postgres://10.0.0.1:5432/postgres","api_url":"http://10.0.0.1:8008/patroni",
			"state":"running","role":"standby_leader","replication_state":"streaming","timeline":3,"xlog_location":200,
			"version":"4.1.4","pgha":{"version":"0.1.0","degraded":"disk,disk,tls"}}`},
		{dcs.MemberKey("b"), `{"conn_url":"postgres://[::1]/postgres","state":"running","role":"replica",
			"replication_state":"streaming","xlog_location":150,"pending_restart":true,"tags":{"z":1.0,"nofailover":true},
			"pending_restart_reason":{"max_connections":{"old_value":"100","new_value":"200"}},
			"scheduled_restart":{"schedule":"2027-01-02T03:04:05+00:00","postmaster_start_time":"then","role":"replica",
			"postgres_version":"15.9","timeout":"30s","restart_pending":"yes"}}`},
		{dcs.MemberKey("c"), `{"state":"running","role":"replica","xlog_location":100,"pgha":{"version":"0.1.0","upstream":"b"}}`},
		{dcs.MemberKey("d"), `{"state":"running","role":"replica","xlog_location":300,"receive_lsn":300,"replay_lsn":50}`},
		{dcs.MemberKey("e"), `not JSON`},
		{dcs.KeyStatus, status},
	} {
		s.KVs = append(s.KVs, dcs.KV{Key: kv[0], Value: []byte(kv[1]), ModRevision: 1})
	}
	return s
}

// The members are documented output of pghactl.
func TestViewOf_MembersKeepTheirJSON(t *testing.T) {
	for name, snapshot := range map[string]dcs.Snapshot{
		"standby_cluster":         storedMembers(`{"standby_cluster":{"host":"remote"}}`, `{"optime":200}`),
		"unknown_leader_position": storedMembers(`{}`, `{}`),
	} {
		got, err := json.MarshalIndent(ViewOf(Decode(snapshot, "demo"), "/service").Members, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		want, err := os.ReadFile("testdata/members_" + name + ".json")
		if err != nil || string(got)+"\n" != string(want) {
			t.Errorf("%s: got %s, want %s (%v)", name, got, want, err)
		}
	}
}
