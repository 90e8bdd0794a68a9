package client

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// These tests complement versions_test.go in package restapi, which describes the files.
const versions = "../testdata/versions/"

func versionFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSuffix(string(content), "\n")
}

func TestVersions_CurrentFormatIsUnchanged(t *testing.T) {
	got, err := json.Marshal(api.FailsafeRequest{
		Name: "a", ConnURL: "postgres://a:5432/postgres", APIURL: "http://a:8008/patroni", Slots: map[string]pgstate.LSN{"b": 990},
		Extra: api.FailsafeExtra{TTLMillis: 10000, Epoch: 7, LeaderRevision: 50, Round: 3},
	})
	if want := versionFile(t, versions+"1/failsafe.json"); err != nil || string(got) != want {
		t.Errorf("failsafe.json changed. Keep it and add a new version:\ngot  %s, %v\nwant %s", got, err, want)
	}
}

func TestVersions_AllResponsesAreParsed(t *testing.T) {
	dirs, err := filepath.Glob(versions + "*")
	if err != nil || len(dirs) == 0 {
		t.Fatal("no versions", err)
	}
	peer := api.Status{
		Patroni: api.Identity{Name: "b", Scope: "demo", Version: "4.1.4"}, State: election.StateRunning, Role: "replica", ServerVersion: 150004, Timeline: 3,
		Xlog:                api.Position{Known: true, Received: 50331648, Replayed: 50331648, ReplayedTimestamp: new("2026-05-04 04:00:00.000000+00:00")},
		Tags:                map[string]any{"az": "eu-1", "ssd": true, "weight": 10.0},
		PostmasterStartTime: "2026-05-04 03:02:01.123456+00:00", DCSLastSeen: 1777867201, SystemID: "7300000000000000001",
		Pgha: api.PghaStatus{
			Version: "0.1.0", Incarnation: "i1", DataIncarnation: "d1", LostLeader: 50, Epoch: 7, Leader: "a", Writable: "no",
			UpstreamAge: new(int64(40)), LatestEnd: 50331648, PromiseMS: 4000, Rule: "replica.follow", Timeline: 3,
			Frozen: &api.Freeze{Epoch: 7, LeaderRevision: 50, AgeMS: 1500, Proven: true, Voted: true, Timeline: 3, LSN: 50331648},
		},
	}
	for _, dir := range dirs {
		for _, add := range []string{"", `"of_a_newer_version":[1],`} {
			result := func(name string) []byte {
				return []byte(strings.ReplaceAll(versionFile(t, dir+"/"+name), "{", "{"+add))
			}
			got, ok := ParsePeer(result("peer.json"))
			delete(got.Tags, "of_a_newer_version") // tags may have any name
			if diff := cmp.Diff(peer, got); !ok || diff != "" {
				t.Errorf("%s/peer.json with %q: %t %s", dir, add, ok, diff)
			}
			agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(result("heartbeat.json")) }))
			c, err := New(Options{})
			if err != nil {
				t.Fatal(err)
			}
			p := c.Heartbeats(10 * time.Second)
			timestamp, err := p.Send(t.Context(), AnyMemberAt(agent.URL), api.HeartbeatQuery{})
			if err != nil || timestamp == 0 {
				t.Errorf("%s/heartbeat.json with %q: echo %v, %v", dir, add, timestamp, err)
			}
			p.Close()
			c.Close()
			agent.Close()
		}
	}
}
