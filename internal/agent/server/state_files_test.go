package server

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
)

// The next life of an agent must know the configuration that counts, which etcd this is, and who else has data. An idle cluster writes nothing.
func TestWhatTheNextLifeMustKnowIsWrittenOnce(t *testing.T) {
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
	if got := KnownStore(state); got != 5 {
		t.Errorf("the next life takes etcd %d for its own", got)
	}
	if got := keptDynamic(pg.Options()); string(got) != `{"ttl":25}` {
		t.Errorf("the next life goes by %s", got)
	}
	// Who removes it means the configuration of the file, and not what a Patroni had before the first agent.
	o := pg.Options()
	if err := errors.Join(os.MkdirAll(o.DataDir, 0o700), os.WriteFile(filepath.Join(o.DataDir, patroniDynamicFile), []byte(`{"ttl":30}`), 0o600), os.Remove(filepath.Join(state, dynamicFile))); err != nil {
		t.Fatal(err)
	}
	if got := keptDynamic(o); got != nil {
		t.Errorf("without it the next life goes by %s", got)
	}
	o.StateDir = t.TempDir()
	if got := keptDynamic(o); string(got) != `{"ttl":30}` {
		t.Errorf("the first agent after a Patroni goes by %s", got)
	}
	if got, want := loadState[[]string](state, membersFile), election.HoldersOfData(*c, "a"); !slices.Equal(got, want) || len(want) == 0 {
		t.Errorf("the next life knows that %q have data, want %q", got, want)
	}
	c.ClusterID = 6
	save("another etcd", true)
}
