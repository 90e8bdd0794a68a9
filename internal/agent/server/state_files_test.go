package server

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// The next agent process needs the dynamic configuration, the etcd cluster ID and the members with data. An idle
// cluster writes nothing.
func TestUnsavedState_WritesOnlyChanges(t *testing.T) {
	pg, dir := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	state := filepath.Join(dir, "data.pgha")
	s := &Server{pg: pg, facts: newFacts()}
	v := &election.View{Self: election.Self{Name: "a"}, Local: election.Local{SystemID: "7"}}
	c := &v.Store.Cluster
	c.ClusterID, c.Initialize.SystemID = 5, "7"
	c.Leader = election.Leader{Present: true, Name: "a"}
	c.Members = []election.Member{{Name: "a", DataID: "da"}, {Name: "b", DataID: "db", PghaVersion: "1", State: election.StateRunning}}
	s.facts.RawConfig = []byte(`{"ttl":25}`)
	save := func(when string, want bool) {
		t.Helper()
		do := s.unsavedState(v)
		if (do != nil) != want {
			t.Fatalf("%s: due %t", when, do != nil)
		}
		if do != nil {
			if err := do(t.Context()); err != nil {
				t.Fatal(err)
			}
			v.Local.Members = s.facts.Local.Members
		}
	}
	save("nothing is on disk", true)
	save("nothing changed", false)
	if got, err := KnownStore(state); got != 5 || err != nil {
		t.Errorf("saved etcd cluster ID %d", got)
	}
	if got := cachedDynamic(pg.Options()); string(got) != `{"ttl":25}` {
		t.Errorf("cached configuration %s", got)
	}
	// Removing the cached file selects bootstrap.dcs, not Patroni's older file.
	o := pg.Options()
	if err := errors.Join(os.MkdirAll(o.DataDir, 0o700), os.WriteFile(filepath.Join(o.DataDir, patroniDynamicFile), []byte(`{"ttl":30}`), 0o600), os.Remove(filepath.Join(state, dynamicFile))); err != nil {
		t.Fatal(err)
	}
	if got := cachedDynamic(o); got != nil {
		t.Errorf("after removal, cached configuration %s", got)
	}
	o.StateDir = t.TempDir()
	if got := cachedDynamic(o); string(got) != `{"ttl":30}` {
		t.Errorf("first agent after Patroni: cached configuration %s", got)
	}
	var got []string
	if want := election.MembersWithData(*c, "a"); LoadState(state, membersFile, &got) != nil || !slices.Equal(got, want) || len(want) == 0 {
		t.Errorf("saved members %q, want %q", got, want)
	}
	c.ClusterID = 6
	save("another etcd", true)
}

// cachedDynamic returns the dynamic configuration with which an agent would start.
func cachedDynamic(o postgres.Options) json.RawMessage {
	f := newFacts()
	f.saved.store, _ = KnownStore(o.StateDir)
	_ = f.loadDynamic(o)
	return f.RawConfig
}

func TestRotate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "postgres.log")
	if err := rotate(path, 8); err != nil {
		t.Fatalf("without a log: %v", err)
	}
	server, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	for _, step := range []struct{ write, log, old string }{
		{"12345678", "12345678", ""},
		{"9", "", "23456789"},
		{"abc", "abc", "23456789"},
	} {
		if _, err := server.WriteString(step.write); err != nil {
			t.Fatal(err)
		}
		if err := rotate(path, 8); err != nil {
			t.Fatal(err)
		}
		log, err := os.ReadFile(path)
		if err != nil || string(log) != step.log {
			t.Errorf("after %q: got %q, %v, want %q", step.write, log, err, step.log)
		}
		if old, _ := os.ReadFile(path + ".1"); string(old) != step.old {
			t.Errorf("after %q: kept %q, want %q", step.write, old, step.old)
		}
	}
}
