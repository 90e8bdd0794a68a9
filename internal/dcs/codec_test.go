package dcs

import (
	"bytes"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

func kv(key, value string) KV {
	return KV{Key: key, Value: []byte(value), CreateRevision: 3, ModRevision: 7, Lease: 9}
}

func TestDecode_WholeCluster(t *testing.T) {
	s := Snapshot{Revision: 40, ClusterID: 5, KVs: []KV{
		kv("config", `{"ttl":30}`),
		kv("failover", `{"leader":"a","member":"b"}`),
		kv("failsafe", `{"b":"http://b/patroni","a":"http://a/patroni","c":7}`),
		kv("history", `[[1,100,"no recovery target specified","2026-01-02T03:04:05+00:00","a"],[2,200,"x"]]`),
		kv("initialize", "7000000000000000001"),
		kv("leader", "a"),
		kv("members/b", `{"role":"replica"}`),
		kv("members/a", `{"role":"master","version":"3.0.0"}`),
		kv("members/x/y", `{}`),
		kv("members/", `{}`),
		kv("optime/leader", "99"),
		kv("pgha/epoch", `{"epoch":4,"holder":"a","parent_timeline":2,"next_timeline":3,"lsn":500}`),
		kv("pgha/offer/b", `{"incarnation":"i","for":7}`),
		kv("pgha/vote/c", `{"data":"dc","epoch":4,"leader_revision":7,"timeline":2,"lsn":490}`),
		kv("pgha/vote/b", `{}`),
		kv("pgha/release", `{"leader_revision":6,"name":"b","checkpoint":480,"timeline":2,"reason":"switchover"}`),
		kv("status", `{"optime":1000,"slots":{"z":5,"b":6,"bad":"x"},"retain_slots":["m","k",3]}`),
		kv("sync", `{"leader":"A","quorum":1,"sync_standby":"B, c,,"}`),
		kv("unknown", "whatever"),
	}}
	want := election.Cluster{
		Revision: 40, ClusterID: 5,
		Leader:     election.Leader{Present: true, Name: "a", ModRevision: 7, Lease: 9},
		Initialize: election.Initialize{State: election.BootstrapDone, SystemID: "7000000000000000001", ModRevision: 7},
		Members: []election.Member{
			{
				Name: "a", State: "unknown", Role: "primary", Version: "3.0.0", CheckpointAfterPromote: pgstate.Yes, Lease: 9, ModRevision: 7,
				Tags: election.Tags{FailoverPriority: 1, SyncPriority: 1},
			},
			{
				Name: "b", State: "unknown", Role: "replica", Lease: 9, ModRevision: 7,
				Tags: election.Tags{FailoverPriority: 1, SyncPriority: 1},
			},
		},
		Failover: election.FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 7},
		Sync:     election.SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}, ModRevision: 7},
		Status: election.Status{
			Optime: 1000, Slots: []election.SlotPosition{{Name: "b", LSN: 6}, {Name: "z", LSN: 5}},
			RetainSlots: []string{"k", "m"}, ModRevision: 7,
		},
		LeaderEpoch: election.LeaderEpoch{Epoch: 4, Holder: "a", ParentTimeline: 2, NextTimeline: 3, LSN: 500, ModRevision: 7},
		Release:     election.Release{LeaderRevision: 6, Name: "b", Checkpoint: 480, Timeline: 2, Reason: "switchover", ModRevision: 7},
		Offers:      []election.Offer{{Name: "b", Lease: 9, Incarnation: "i", For: 7, ModRevision: 7}},
		Votes: []election.Vote{
			{Name: "b", ModRevision: 7},
			{Name: "c", Data: "dc", Epoch: 4, LeaderRevision: 7, Timeline: 2, LSN: 490, ModRevision: 7},
		},
		History: []election.TimelineRecord{
			{Timeline: 1, Switch: 100, Reason: "no recovery target specified", Timestamp: "2026-01-02T03:04:05+00:00", NewLeader: "a"},
			{Timeline: 2, Switch: 200, Reason: "x"},
		},
		HistorySeen: true, HistoryRev: 7,
		Failsafe:    []election.FailsafeMember{{Name: "a", APIURL: "http://a/patroni"}, {Name: "b", APIURL: "http://b/patroni"}},
		FailsafeRev: 7, ConfigRev: 7,
	}
	if diff := cmp.Diff(want, Decode(s)); diff != "" {
		t.Error(diff)
	}
}

func TestDecode_WrongTypesAreEmpty(t *testing.T) {
	for _, bad := range []string{``, `null`, `5`, `"x"`, `[]`, `[[]]`, `{`, `{"leader":5}`, `{} {}`, `{"leader":{}}`, "\xff\xfe", `{"optime":-1}`, `{"optime":1e400}`} {
		var s Snapshot
		for _, key := range []string{"config", "failsafe", "history", "pgha/epoch", "pgha/release", "pgha/offer/b", "sync", "status", "members/a"} {
			s.KVs = append(s.KVs, kv(key, bad))
		}
		c := Decode(s)
		if c.Sync.Leader != "" || len(c.Failsafe) != 0 || len(c.History) != 0 || c.LeaderEpoch.Holder != "" || c.LeaderEpoch.Epoch != 0 ||
			len(c.Members) != 1 || c.Members[0].ConnURL != "" || len(c.Offers) != 1 {
			t.Errorf("%q decoded as %+v", bad, c)
		}
		if bad != "5" && c.Status.Optime != 0 {
			t.Errorf("%q gave position %d", bad, c.Status.Optime)
		}
	}
}

func TestDecodeInitialize(t *testing.T) {
	claim := KV{Key: KeyClaim, Value: EncodeBootstrap("a", "i"), ModRevision: 7}
	runner := KV{Key: KeyBootstrap, Value: EncodeBootstrap("a", "i"), ModRevision: 7}
	other := claim
	other.ModRevision = 6
	for _, tc := range []struct {
		name string
		kvs  []KV
		want election.Initialize
	}{
		{"never", nil, election.Initialize{State: election.BootstrapNever}},
		{"by a Patroni", []KV{kv("initialize", "")}, election.Initialize{State: election.BootstrapRunning, ModRevision: 7}},
		{"by pgha", []KV{kv("initialize", ""), runner, claim}, election.Initialize{State: election.BootstrapRunning, ModRevision: 7, Runner: "a", RunnerEver: true}},
		{"by pgha, which died", []KV{kv("initialize", ""), claim}, election.Initialize{State: election.BootstrapRunning, ModRevision: 7, RunnerEver: true}},
		{"by a Patroni after pgha died", []KV{kv("initialize", ""), other}, election.Initialize{State: election.BootstrapRunning, ModRevision: 7}},
		{"done", []KV{kv("initialize", "1234567890")}, election.Initialize{State: election.BootstrapDone, SystemID: "1234567890", ModRevision: 7}},
		{"too short", []KV{kv("initialize", "123456789")}, election.Initialize{ModRevision: 7}},
		{"not digits", []KV{kv("initialize", "12345678901x")}, election.Initialize{ModRevision: 7}},
	} {
		if got := Decode(Snapshot{KVs: tc.kvs}).Initialize; got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

func TestDecodeFailover(t *testing.T) {
	at := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	for value, want := range map[string]election.FailoverRequest{
		``:                            {},
		`{}`:                          {},
		`{"leader":"","member":null}`: {},
		`{"leader":"a"}`:              {Leader: "a"},
		`{"member":"b","x":1}`:        {Candidate: "b"},
		`a:b`:                         {Leader: "a", Candidate: "b"},
		` a : b `:                     {Leader: "a", Candidate: "b"},
		`a:`:                          {Leader: "a"},
		`:b`:                          {Candidate: "b"},
		`{"scheduled_at":"2026-05-04T03:02:01Z"}`:                         {},
		`{"leader":"a","scheduled_at":"2026-05-04T03:02:01+00:00"}`:       {Leader: "a", ScheduledAt: at},
		`{"leader":"a","scheduled_at":"2026-05-04T05:02:01.000000+0200"}`: {Leader: "a", ScheduledAt: at},
		`{"leader":"a","scheduled_at":"2026-05-04 03:02:01 UTC"}`:         {Leader: "a", ScheduledAt: at},
		`{"leader":"a","scheduled_at":"tomorrow"}`:                        {},
		`{"leader":"a","scheduled_at":"2026-05-04T03:02:01"}`:             {},
		`{"leader":"a","scheduled_at":5}`:                                 {},
		`{"leader":"a","scheduled_at":null}`:                              {Leader: "a"},
	} {
		want.ModRevision = 7
		got := DecodeFailover(kv("failover", value))
		if !got.ScheduledAt.Equal(want.ScheduledAt) {
			t.Errorf("%s: got %v, want %v", value, got.ScheduledAt, want.ScheduledAt)
		}
		got.ScheduledAt, want.ScheduledAt = time.Time{}, time.Time{}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", value, got, want)
		}
	}
}

func TestDecodeLegacyForms(t *testing.T) {
	m := DecodeMember(kv("members/a", "postgres://user:pw@10.0.0.1:5432/postgres?application_name=http%3A%2F%2F10.0.0.1%3A8008%2Fpatroni"))
	if m.ConnURL != "postgres://10.0.0.1:5432/postgres" || m.APIURL != "http://10.0.0.1:8008/patroni" {
		t.Errorf("got %+v", m)
	}
	m = DecodeMember(kv("members/a", `{"conn_kwargs":{"host":"::1","port":5433}}`))
	if m.ConnURL != "postgres://[::1]:5433/postgres" {
		t.Errorf("got %q", m.ConnURL)
	}
	for value, want := range map[string]pgstate.LSN{`4711`: 4711, `{"optime":4711,"slots":"{\"s\": 5}"}`: 4711} {
		if s := DecodeStatus(kv("status", value)); s.Optime != want {
			t.Errorf("%s: got %d", value, s.Optime)
		}
	}
	s := DecodeStatus(kv("status", `{"optime":1,"slots":"{\"s\": 5}","retain_slots":"[\"r\"]"}`))
	if len(s.Slots) != 1 || s.Slots[0].LSN != 5 || len(s.RetainSlots) != 1 {
		t.Errorf("got %+v", s)
	}
	if got := Decode(Snapshot{KVs: []KV{kv("optime/leader", "4711")}}).Status.Optime; got != 4711 {
		t.Errorf("without status: got %d", got)
	}
	if got := Decode(Snapshot{KVs: []KV{kv("optime/leader", "4711"), kv("status", `{"optime":5}`)}}).Status.Optime; got != 5 {
		t.Errorf("with status: got %d", got)
	}
}

func TestDecodeMemberFlags(t *testing.T) {
	for value, want := range map[string]pgstate.Tristate{
		`{"role":"primary","version":"4.0.1","checkpoint_after_promote":false}`: pgstate.No,
		`{"role":"primary","version":"4.0.1"}`:                                  pgstate.Yes,
		`{"role":"master","version":"1.5.6"}`:                                   pgstate.Unknown,
		`{"role":"master","version":"1.5.7"}`:                                   pgstate.Yes,
		`{"role":"primary"}`:                                                    pgstate.Unknown,
		`{"role":"primary","version":"nonsense"}`:                               pgstate.Unknown,
		`{"role":"replica","version":"4.0.1"}`:                                  pgstate.Unknown,
	} {
		if got := DecodeMember(kv("members/a", value)).CheckpointAfterPromote; got != want {
			t.Errorf("%s: got %v, want %v", value, got, want)
		}
	}
	m := DecodeMember(kv("members/a", `{"pgha":{"version":"0.1","incarnation":"abc","data":"d1"},"pending_restart":true,"pause":true,"timeline":3,"xlog_location":10,"receive_lsn":11,"replay_lsn":9}`))
	if !m.IsPgha() || m.Incarnation != "abc" || m.DataID != "d1" || !m.PendingRestart || !m.Pause || m.Timeline != 3 || m.XlogLocation != 10 || m.ReceiveLSN != 11 || m.ReplayLSN != 9 {
		t.Errorf("got %+v", m)
	}
}

func TestDecodeTags(t *testing.T) {
	plain := election.Tags{FailoverPriority: 1, SyncPriority: 1}
	with := func(f func(*election.Tags)) election.Tags { tags := plain; f(&tags); return tags }
	for value, want := range map[string]election.Tags{
		`{}`:                                         plain,
		`{"nofailover":true}`:                        with(func(t *election.Tags) { t.NoFailover, t.FailoverPriority = true, 0 }),
		`{"nofailover":"false"}`:                     with(func(t *election.Tags) { t.NoFailover, t.FailoverPriority = true, 0 }),
		`{"nofailover":false}`:                       plain,
		`{"failover_priority":0}`:                    with(func(t *election.Tags) { t.NoFailover, t.FailoverPriority = true, 0 }),
		`{"failover_priority":-3}`:                   with(func(t *election.Tags) { t.NoFailover, t.FailoverPriority = true, 0 }),
		`{"failover_priority":"5"}`:                  with(func(t *election.Tags) { t.FailoverPriority = 5 }),
		`{"failover_priority":"x"}`:                  plain,
		`{"nofailover":false,"failover_priority":0}`: with(func(t *election.Tags) { t.FailoverPriority = 0 }),
		`{"nofailover":true,"failover_priority":9}`:  with(func(t *election.Tags) { t.NoFailover, t.FailoverPriority = true, 0 }),
		`{"nosync":true}`:                            with(func(t *election.Tags) { t.NoSync, t.SyncPriority = true, 0 }),
		`{"sync_priority":3}`:                        with(func(t *election.Tags) { t.SyncPriority = 3 }),
		`{"noloadbalance":"no"}`:                     with(func(t *election.Tags) { t.NoLoadBalance = true }),
		`{"nostream":"off"}`:                         plain,
		`{"nostream":"t"}`:                           plain,
		`{"nostream":"on"}`:                          with(func(t *election.Tags) { t.NoStream = true }),
		`{"clonefrom":1}`:                            with(func(t *election.Tags) { t.CloneFrom = true }),
		`{"replicatefrom":"b","colour":"red"}`:       with(func(t *election.Tags) { t.ReplicateFrom = "b" }),
	} {
		raw, ok := parseObject([]byte(value))
		if !ok {
			t.Fatalf("bad test value %s", value)
		}
		if got := DecodeTags(raw); got != want {
			t.Errorf("%s: got %+v, want %+v", value, got, want)
		}
	}
}

func TestDecode_SyncNamesUseMemberSpelling(t *testing.T) {
	c := Decode(Snapshot{KVs: []KV{
		kv("members/Node1", `{}`), kv("members/node2", `{}`), kv("members/x", `{}`), kv("members/X", `{}`),
		kv("sync", `{"leader":"node1","quorum":null,"sync_standby":"NODE2,gone,X,Node2"}`),
	}})
	if c.Sync.Leader != "Node1" {
		t.Errorf("got leader %q", c.Sync.Leader)
	}
	if diff := cmp.Diff([]string{"X", "gone", "node2"}, c.Sync.Standbys); diff != "" {
		t.Error(diff)
	}
}

func TestDecode_InvalidHistoryIsNotSeen(t *testing.T) {
	for value, seen := range map[string]bool{`[]`: true, ``: false, `{}`: false, `[[5,6]]`: true} {
		if c := Decode(Snapshot{KVs: []KV{kv("history", value)}}); c.HistorySeen != seen || c.HistoryRev != 7 {
			t.Errorf("%q: got %v at %d, want %v", value, c.HistorySeen, c.HistoryRev, seen)
		}
	}
}

func TestEncode_MatchesPatroni(t *testing.T) {
	full := MemberData{
		Member: election.Member{
			ConnURL: "postgres://10.0.0.1:5432/postgres", APIURL: "http://10.0.0.1:8008/patroni", State: election.StateRunning, Role: "primary",
			Version: "4.0.5", CheckpointAfterPromote: pgstate.No, PendingRestart: true, XlogLocation: 67108960, Timeline: 2,
			Pause: true, PghaVersion: "0.1.0", Incarnation: "abc", DataID: "d1",
		},
		ProxyURL: "postgres://10.0.0.9:6432/postgres", Tags: map[string]any{"nofailover": true, "zone": "zürich <1>"},
		PendingRestartReason: map[string]pgoptions.Change{"max_connections": {Old: "100", New: "200"}},
		ScheduledRestart:     &ScheduledRestart{Schedule: "2026-01-02T03:04:05+00:00", PostmasterStartTime: "2026-01-01 00:00:00.000 UTC", Timeout: "30"},
	}
	for name, tc := range map[string]struct {
		got  []byte
		want string
	}{
		"member": {EncodeMember(full), `{"conn_url":"postgres://10.0.0.1:5432/postgres","api_url":"http://10.0.0.1:8008/patroni",` +
			`"state":"running","role":"primary","version":"4.0.5","proxy_url":"postgres://10.0.0.9:6432/postgres","checkpoint_after_promote":false,` +
			`"tags":{"nofailover":true,"zone":"z\u00fcrich <1>"},"pending_restart":true,` +
			`"pending_restart_reason":{"max_connections":{"old_value":"100","new_value":"200"}},"xlog_location":67108960,"timeline":2,` +
			`"scheduled_restart":{"schedule":"2026-01-02T03:04:05+00:00","postmaster_start_time":"2026-01-01 00:00:00.000 UTC","timeout":30},` +
			`"pause":true,"pgha":{"version":"0.1.0","incarnation":"abc","data":"d1"}}`},
		"standby": {EncodeMember(MemberData{Member: election.Member{
			ConnURL: "c", APIURL: "a", State: election.StateRunning, Role: "replica", Version: "4.0.5",
			XlogLocation: 20, ReplayLSN: 19, ReceiveLSN: 20, ReplicationState: "streaming", Timeline: 1,
		}}), `{"conn_url":"c","api_url":"a","state":"running","role":"replica","version":"4.0.5","xlog_location":20,"replay_lsn":19,"receive_lsn":20,"replication_state":"streaming","timeline":1}`},
		"reason without pending restart": {EncodeMember(MemberData{PendingRestartReason: map[string]pgoptions.Change{"a": {}}, Member: election.Member{CheckpointAfterPromote: pgstate.Yes}}), `{"conn_url":"","api_url":"","state":"","role":"","version":""}`},
		"no failover":                    {EncodeFailover(election.FailoverRequest{ScheduledAt: time.Now()}), `{}`},
		"failover": {
			EncodeFailover(election.FailoverRequest{Leader: "a", Candidate: "b", ScheduledAt: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}),
			`{"leader":"a","member":"b","scheduled_at":"2026-01-02T03:04:05+00:00"}`,
		},
		"no sync":               {EncodeSync(election.SyncState{Quorum: 5, Standbys: []string{"x"}}), `{"leader":null,"quorum":null,"sync_standby":null}`},
		"sync":                  {EncodeSync(election.SyncState{Leader: "a", Standbys: []string{"c", "b", "c"}}), `{"leader":"a","quorum":0,"sync_standby":"b,c"}`},
		"sync without standbys": {EncodeSync(election.SyncState{Leader: "a"}), `{"leader":"a","quorum":0,"sync_standby":null}`},
		"sync with votes": {
			EncodeSync(election.SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}, QuorumConfig: &election.QuorumConfig{
				Epoch: 3, LeaderData: "da", Sets: []election.VoterSet{{Voters: []pgstate.Voter{{Name: "b", Data: "db"}, {Name: "c", Data: "dc"}}, Wait: 1, Quorum: 2}},
			}}),
			`{"leader":"a","quorum":1,"sync_standby":"b,c","pgha":{"epoch":3,"leader_data":"da","sets":[{"voters":[{"name":"b","data":"db"},{"name":"c","data":"dc"}],"wait":1,"quorum":2}]}}`,
		},
		"sync without voters": {
			EncodeSync(election.SyncState{Leader: "a", QuorumConfig: &election.QuorumConfig{Epoch: 3, LeaderData: "da"}}),
			`{"leader":"a","quorum":0,"sync_standby":null,"pgha":{"epoch":3,"leader_data":"da","sets":[]}}`,
		},
		"vote":                    {EncodeVote(election.Vote{Name: "b", Data: "db", Epoch: 3, LeaderRevision: 9, Timeline: 2, LSN: 77}), `{"data":"db","epoch":3,"leader_revision":9,"timeline":2,"lsn":77}`},
		"vote, withdrawn":         {EncodeVote(election.Vote{Name: "b", Data: "db"}), `{}`},
		"status":                  {EncodeStatus(election.Status{Optime: 1 << 60, Slots: []election.SlotPosition{{Name: "b", LSN: 2}, {Name: "a", LSN: 1}}, RetainSlots: []string{"z", "y"}}), `{"optime":1152921504606846976,"slots":{"a":1,"b":2},"retain_slots":["y","z"]}`},
		"status, unmanaged slots": {EncodeStatus(election.Status{Optime: 5, UnmanagedSlots: []string{"x"}}), `{"optime":5,"pgha":{"unmanaged_slots":["x"]}}`},
		"status, archive":         {EncodeStatus(election.Status{Optime: 5, Unarchived: 4, Inherited: 2}), `{"optime":5,"pgha":{"unarchived":4,"inherited":2}}`},
		"status, confirmed":       {EncodeStatus(election.Status{Optime: 5, Confirmed: election.Confirmed{Epoch: 2, Timeline: 3, LSN: 4}}), `{"optime":5,"pgha":{"confirmed":{"epoch":2,"timeline":3,"lsn":4}}}`},
		"status, position":        {EncodeStatus(election.Status{Optime: 5}), `{"optime":5}`},
		"history": {
			EncodeHistory([]election.TimelineRecord{{Timeline: 1, Switch: 2, Reason: "r", Timestamp: "t", NewLeader: "a"}, {Timeline: 2, Switch: 3, Reason: "r"}}),
			`[[1,2,"r","t","a"],[2,3,"r"]]`,
		},
		"no history":   {EncodeHistory(nil), `[]`},
		"failsafe":     {EncodeFailsafe([]election.FailsafeMember{{Name: "b", APIURL: "u"}, {Name: "a", APIURL: "v"}}), `{"a":"v","b":"u"}`},
		"leader epoch": {EncodeLeaderEpoch(election.LeaderEpoch{Epoch: 1, Holder: "a"}), `{"epoch":1,"holder":"a","parent_timeline":0,"next_timeline":0,"lsn":0}`},
		"whole leader epoch": {
			EncodeLeaderEpoch(election.LeaderEpoch{Epoch: 1, Holder: "a", Lease: 2, TTL: 3 * time.Second, StatusRevision: 4}),
			`{"epoch":1,"holder":"a","parent_timeline":0,"next_timeline":0,"lsn":0,"lease":2,"ttl_ms":3000,"status_revision":4}`,
		},
		"offer": {EncodeOffer(election.Offer{Name: "a", Incarnation: "i", For: 5}), `{"incarnation":"i","for":5}`},
	} {
		if diff := cmp.Diff(tc.want, string(tc.got)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func names(t *rapid.T, label string) string {
	return rapid.StringMatching(`[a-zA-Z0-9_.\-äß😀]{1,12}`).Draw(t, label)
}

func lsn(t *rapid.T, label string) pgstate.LSN {
	return pgstate.LSN(rapid.Uint64().Draw(t, label))
}

// anyQuorumConfig generates sets of the given voters with random data directory IDs.
func anyQuorumConfig(t *rapid.T, voters []string) *election.QuorumConfig {
	e := &election.QuorumConfig{Epoch: rapid.Uint64Min(1).Draw(t, "quorum configuration epoch"), LeaderData: names(t, "leader data")}
	sorted := slices.Clone(voters)
	slices.Sort(sorted)
	for range rapid.IntRange(0, 3).Draw(t, "sets") {
		s := election.VoterSet{Wait: rapid.IntRange(0, len(voters)).Draw(t, "wait"), Quorum: rapid.IntRange(1, len(voters)).Draw(t, "quorum")}
		for _, v := range sorted {
			s.Voters = append(s.Voters, pgstate.Voter{Name: v, Data: names(t, "copy")})
		}
		e.Sets = append(e.Sets, s)
	}
	return e
}

func TestEncode_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		same := func(what string, want, got any) {
			if diff := cmp.Diff(want, got); diff != "" {
				t.Fatalf("%s: %s", what, diff)
			}
		}
		leaderEpoch := election.LeaderEpoch{
			Epoch: rapid.Uint64().Draw(t, "epoch"), Holder: names(t, "holder"), ParentTimeline: pgstate.Timeline(rapid.Uint32().Draw(t, "tl")),
			NextTimeline: pgstate.Timeline(rapid.Uint32().Draw(t, "next")), LSN: lsn(t, "lsn"), ModRevision: 7,
		}
		same("leader epoch", leaderEpoch, DecodeLeaderEpoch(kv("x", string(EncodeLeaderEpoch(leaderEpoch)))))
		release := election.Release{
			LeaderRevision: rapid.Int64Min(0).Draw(t, "rev"), Name: names(t, "name"), Checkpoint: lsn(t, "cp"),
			Timeline: pgstate.Timeline(rapid.Uint32().Draw(t, "tl")), Reason: rapid.String().Draw(t, "reason"), ModRevision: 7,
		}
		release.Reason = string([]rune(release.Reason)) // invalid UTF-8 does not survive JSON
		same("release", release, DecodeRelease(kv("x", string(EncodeRelease(release)))))
		offer := election.Offer{Name: names(t, "name"), Lease: 9, Incarnation: names(t, "inc"), For: rapid.Int64Min(0).Draw(t, "for"), ModRevision: 7}
		same("offer", offer, DecodeOffer(kv(OfferKey(offer.Name), string(EncodeOffer(offer)))))
		request := election.FailoverRequest{Leader: names(t, "leader"), Candidate: names(t, "candidate"), ModRevision: 7}
		if rapid.Bool().Draw(t, "scheduled") {
			request.ScheduledAt = time.UnixMicro(rapid.Int64Range(0, 4e15).Draw(t, "at")).UTC()
		}
		same("failover", request, DecodeFailover(kv("x", string(EncodeFailover(request)))))
		set := rapid.SliceOfNDistinct(rapid.StringMatching(`[a-z0-9]{1,6}`), 0, 5, rapid.ID).Draw(t, "set")
		sync := DecodeSync(kv("x", string(EncodeSync(election.SyncState{Leader: names(t, "l"), Quorum: rapid.IntRange(0, 9).Draw(t, "q"), Standbys: set}))))
		same("sync", sync, DecodeSync(kv("x", string(EncodeSync(sync)))))
		if len(set) > 0 {
			withVotes := sync
			withVotes.QuorumConfig = anyQuorumConfig(t, set)
			same("quorum configuration", withVotes, DecodeSync(kv("x", string(EncodeSync(withVotes)))))
		}
		vote := election.Vote{
			Name: "b", Data: names(t, "data"), Epoch: rapid.Uint64Min(1).Draw(t, "of"), LeaderRevision: rapid.Int64Min(1).Draw(t, "against"),
			Timeline: pgstate.Timeline(rapid.Uint32Min(1).Draw(t, "vtl")), LSN: lsn(t, "vlsn") | 1, ModRevision: 7,
		}
		same("vote", vote, DecodeVote(kv(VoteKey("b"), string(EncodeVote(vote)))))
		if len(sync.Standbys) != len(set) {
			t.Fatalf("sync lost a standby: %v, %v", set, sync.Standbys)
		}
		var status election.Status
		status.Optime, status.ModRevision = lsn(t, "optime"), 7
		status.Confirmed = election.Confirmed{Epoch: vote.Epoch, Timeline: vote.Timeline, LSN: vote.LSN}
		for _, s := range sync.Standbys {
			status.Slots = append(status.Slots, election.SlotPosition{Name: s, LSN: lsn(t, "slot")})
			status.RetainSlots = append(status.RetainSlots, s)
			status.UnmanagedSlots = append(status.UnmanagedSlots, s)
		}
		same("status", status, DecodeStatus(kv("x", string(EncodeStatus(status)))))
		var rows []election.TimelineRecord
		var safe []election.FailsafeMember
		for i, s := range sync.Standbys {
			rows = append(rows, election.TimelineRecord{Timeline: pgstate.Timeline(i + 1), Switch: lsn(t, "switch"), Reason: s, Timestamp: "t", NewLeader: s})
			safe = append(safe, election.FailsafeMember{Name: s, APIURL: "http://" + s})
		}
		got, ok := DecodeHistory(EncodeHistory(rows))
		same("history", rows, got)
		same("failsafe", safe, DecodeFailsafe(EncodeFailsafe(safe)))
		if !ok {
			t.Fatal("history was not seen")
		}
	})
}

func TestEncodeMember_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := MemberData{
			Member: election.Member{
				Name: "a", ConnURL: "postgres://" + names(t, "host") + ":5432/postgres", APIURL: names(t, "api"), State: election.StateRunning, Role: "replica",
				Version: "4.0.5", CheckpointAfterPromote: rapid.SampledFrom([]pgstate.Tristate{pgstate.Unknown, pgstate.No}).Draw(t, "cap"), PendingRestart: true,
				XlogLocation: lsn(t, "x"), ReplayLSN: lsn(t, "r"), ReceiveLSN: lsn(t, "c"), ReplicationState: "streaming", Tags: DecodeTags(nil),
				Timeline: pgstate.Timeline(rapid.Uint32().Draw(t, "tl")), Pause: rapid.Bool().Draw(t, "pause"), PghaVersion: "1", Incarnation: names(t, "inc"), DataID: names(t, "data"),
				Lease: 9, ModRevision: 7, // as set by kv
			},
			ProxyURL: names(t, "proxy"), PendingRestartReason: map[string]pgoptions.Change{names(t, "param"): {Old: names(t, "old"), New: names(t, "new")}},
			Tags: map[string]any{names(t, "tag"): names(t, "value")}, Declared: names(t, "declared"),
			ScheduledRestart: &ScheduledRestart{Schedule: names(t, "s"), Role: "replica", Timeout: "5", RestartPending: true},
		}
		value := EncodeMember(d)
		if diff := cmp.Diff(d, DecodeMemberData(kv("members/a", string(value)))); diff != "" {
			t.Fatal(diff)
		}
		if !bytes.Equal(value, EncodeMember(d)) {
			t.Fatal("encoding is not deterministic")
		}
		d.XlogLocation++
		if bytes.Equal(value, EncodeMember(d)) {
			t.Fatal("a different position has the same encoding")
		}
	})
}

func TestEncodeMember_SurvivesTagWithoutJSONForm(t *testing.T) {
	got := EncodeMember(MemberData{Member: election.Member{Role: "primary"}, Tags: map[string]any{"weight": math.NaN()}})
	if want := `{"conn_url":"","api_url":"","state":"","role":"primary","version":"","tags":null}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestDecodeMember_ReadsPatronisSiteAsZone(t *testing.T) {
	for value, want := range map[string]string{`{"site":"east"}`: "east", `{"site":"east","tags":{"zone":"west"}}`: "west"} {
		if got := DecodeMember(KV{Value: []byte(value)}).Tags.Zone; got != want {
			t.Errorf("%s: the zone is %q, want %q", value, got, want)
		}
	}
}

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
