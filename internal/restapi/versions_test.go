package restapi

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// Agents of two versions communicate during an upgrade. api/testdata/versions records each version's requests
// (heartbeat.query, failsafe.json) and responses (heartbeat.json, peer.json); package client tests the other direction.
// A released version is never changed. To change a format, add a new directory; both sides must keep parsing all of
// them.
const currentVersionDir = "../api/testdata/versions/1/"

func versionFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSuffix(string(content), "\n")
}

func versionQuery() api.HeartbeatQuery {
	return api.HeartbeatQuery{From: "b c", Revision: 50, Echo: 2 * time.Hour, Interval: time.Millisecond}
}

func TestVersions_CurrentFormatIsUnchanged(t *testing.T) {
	_, response, _ := strings.Cut(versionFile(t, "testdata/patroni_voter.txt"), "\n\n") // the golden file of GET /patroni
	var peer bytes.Buffer
	if err := json.Compact(&peer, []byte(response)); err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(heartbeat{2 * time.Hour, 50, 7, api.RolePrimary, true, 49})
	if err != nil {
		t.Fatal(err)
	}
	for name, got := range map[string]string{
		"heartbeat.query": versionQuery().Encode(),
		"heartbeat.json":  string(encoded),
		"peer.json":       peer.String(),
	} {
		if want := versionFile(t, currentVersionDir+name); got != want {
			t.Errorf("%s changed. Keep it, add a new version, and check that the previous version can parse "+
				"it:\ngot  %s\nwant %s", name, got, want)
		}
	}
}

func TestVersions_AllRequestsAreParsed(t *testing.T) {
	versions, err := filepath.Glob("../api/testdata/versions/*")
	if err != nil || len(versions) == 0 {
		t.Fatal("no versions", err)
	}
	want := api.FailsafeRequest{
		Name: "a", ConnURL: "postgres://a:5432/postgres", APIURL: "http://a:8008/patroni", Slots: map[string]pgstate.LSN{"b": 990},
		ReceivedAt: 1, Extra: api.FailsafeExtra{TTLMillis: 10000, Epoch: 7, LeaderRevision: 50, Round: 3},
	}
	for _, dir := range versions {
		query, call := versionFile(t, dir+"/heartbeat.query"), versionFile(t, dir+"/failsafe.json")
		for _, query := range []string{query, "newer=1&" + query + "&newest"} {
			if got, ok := api.ParseHeartbeatQuery(query); !ok || got != versionQuery() {
				t.Errorf("%s: %s: got %+v, %t", dir, query, got, ok)
			}
		}
		newer := strings.ReplaceAll(call, "{", `{"of_a_newer_version":[1],`)
		for _, call := range []string{call, newer} {
			if got, refused := parseFailsafe(json.RawMessage(call), 1); refused != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s: %s: got %+v, %+v", dir, call, got, refused)
			}
		}
	}
}
