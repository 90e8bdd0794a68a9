package dcs

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// During an upgrade, members of two versions read and write the same keys. testdata/versions holds the stored values of
// each version. A released file is never changed: a change of the format adds the next file, and the code must still
// read all of them.
const versionWritten = "testdata/versions/1.txt"

// versionCluster returns the content of those files, and versionValues encodes it with the current code.
func versionCluster() election.Cluster {
	member := func(name, role string) election.Member {
		return election.Member{
			Name: name, ConnURL: "postgres://" + name + ":5432/postgres", APIURL: "http://" + name + ":8008/patroni",
			State: election.StateRunning, Role: role, Timeline: 3, XlogLocation: 1000, Version: "4.1.4", PghaVersion: "0.1.0",
			Incarnation: "i" + name, DataID: "d" + name, Lease: 9, ModRevision: 7, Tags: DecodeTags(nil),
		}
	}
	a, b := member("a", "primary"), member("b", "replica")
	a.CheckpointAfterPromote = pgstate.No
	b.ReceiveLSN, b.ReplayLSN, b.ReplicationState = 1000, 990, "streaming"
	b.Tags.FailoverPriority = 3
	return election.Cluster{
		Leader:     election.Leader{Present: true, Name: "a", ModRevision: 7, Lease: 9},
		Initialize: election.Initialize{State: election.BootstrapDone, SystemID: "7000000000000000001", ModRevision: 7, Runner: "a", RunnerEver: true},
		Members:    []election.Member{a, b},
		Failover:   election.FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 7, ScheduledAt: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)},
		Sync: election.SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}, ModRevision: 7, QuorumConfig: &election.QuorumConfig{
			Epoch: 4, LeaderData: "da", Sets: []election.VoterSet{{Voters: []pgstate.Voter{{Name: "b", Data: "db"}, {Name: "c", Data: "dc"}}, Wait: 1, Quorum: 2}},
		}},
		Status:      election.Status{Optime: 1000, Slots: []election.SlotPosition{{Name: "b", LSN: 990}}, RetainSlots: []string{"c"}, ModRevision: 7},
		LeaderEpoch: election.LeaderEpoch{Epoch: 4, Holder: "a", ParentTimeline: 2, NextTimeline: 3, LSN: 500, Lease: 9, TTL: 10 * time.Second, ModRevision: 7},
		Release:     election.Release{LeaderRevision: 6, Name: "b", Checkpoint: 480, Timeline: 2, Reason: "switchover", ModRevision: 7},
		Offers:      []election.Offer{{Name: "b", Lease: 9, Incarnation: "ib", For: 7, ModRevision: 7}},
		Votes: []election.Vote{
			{Name: "b", ModRevision: 7},
			{Name: "c", Data: "dc", Epoch: 4, LeaderRevision: 7, Timeline: 2, LSN: 490, ModRevision: 7},
		},
		History:     []election.TimelineRecord{{Timeline: 1, Switch: 100, Reason: "r", Timestamp: "2026-01-02T03:04:05+00:00", NewLeader: "a"}},
		HistorySeen: true, HistoryRev: 7,
		Failsafe:    []election.FailsafeMember{{Name: "a", APIURL: "http://a:8008/patroni"}, {Name: "b", APIURL: "http://b:8008/patroni"}},
		FailsafeRev: 7, ConfigRev: 7,
	}
}

func versionValues(c election.Cluster) []KV {
	member := func(m election.Member, tags map[string]any) []byte {
		return EncodeMember(MemberData{Member: m, Tags: tags})
	}
	return []KV{
		{Key: KeyConfig, Value: []byte(`{"ttl":10}`)},
		{Key: KeyFailover, Value: EncodeFailover(c.Failover)},
		{Key: KeyFailsafe, Value: EncodeFailsafe(c.Failsafe)},
		{Key: KeyHistory, Value: EncodeHistory(c.History)},
		{Key: KeyInitialize, Value: []byte(c.Initialize.SystemID)},
		{Key: KeyLeader, Value: []byte(c.Leader.Name)},
		{Key: MemberKey("a"), Value: member(c.Members[0], nil)},
		{Key: MemberKey("b"), Value: member(c.Members[1], map[string]any{"failover_priority": 3})},
		{Key: KeyBootstrap, Value: EncodeBootstrap("a", "ia")},
		{Key: KeyClaim, Value: EncodeBootstrap("a", "ia")},
		{Key: KeyEpoch, Value: EncodeLeaderEpoch(c.LeaderEpoch)},
		{Key: OfferKey("b"), Value: EncodeOffer(c.Offers[0])},
		{Key: KeyRelease, Value: EncodeRelease(c.Release)},
		{Key: VoteKey("b"), Value: EncodeVote(c.Votes[0])},
		{Key: VoteKey("c"), Value: EncodeVote(c.Votes[1])},
		{Key: KeyStatus, Value: EncodeStatus(c.Status)},
		{Key: KeySync, Value: EncodeSync(c.Sync)},
	}
}

func TestVersions_EncodingIsUnchanged(t *testing.T) {
	var got bytes.Buffer
	for _, kv := range versionValues(versionCluster()) {
		got.WriteString(kv.Key + " " + string(kv.Value) + "\n")
	}
	want, err := os.ReadFile(versionWritten)
	if err != nil {
		t.Error(err)
	}
	if diff := cmp.Diff(string(want), got.String()); diff != "" {
		t.Errorf("the stored values have changed. Keep %s, add the next file, and check that the previous version "+
			"can read it:\n%s", versionWritten, diff)
	}
}

func TestVersions_AllVersionsDecode(t *testing.T) {
	files, err := filepath.Glob("testdata/versions/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no files", err)
	}
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var s, newer Snapshot
		for line := range strings.Lines(string(content)) {
			key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			s.KVs = append(s.KVs, kv(key, value))
			newer.KVs = append(newer.KVs, kv(key, withNewFields(value)))
		}
		newer.KVs = append(newer.KVs, kv("pgha/of a newer version", `{"x":1}`))
		if diff := cmp.Diff(versionCluster(), Decode(s)); diff != "" {
			t.Errorf("%s: %s", file, diff)
		}
		if diff := cmp.Diff(versionCluster(), Decode(newer)); diff != "" {
			t.Errorf("%s with fields of a newer version: %s", file, diff)
		}
	}
}

// withNewFields adds a field to every object of a JSON text without braces in its strings.
func withNewFields(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "{", `{"of_a_newer_version":[1],`), ",}", "}")
}
