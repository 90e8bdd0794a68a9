package server

import (
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// A primary that is to follow another cluster may lead on. Its commits are promised what they were, and it keeps its slots.
func TestAPrimaryKeepsItsModeWhateverStandbyClusterSays(t *testing.T) {
	d, _, err := config.ParseDynamic([]byte(`{"synchronous_mode": true, "failsafe_mode": true, "standby_cluster": {"host": "h"}, "slots": {"cdc": {"database": "app", "plugin": "pgoutput"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	for role, mode := range map[election.Role]election.SyncMode{election.RolePrimary: election.SyncOn, election.RoleStandby: election.SyncOff} {
		f := newFacts()
		f.Local.Role = role
		f.SetConfig(f.Config, d)
		if p := f.Policy; p.Sync.Mode != mode || p.FailsafeMode != (role == election.RolePrimary) || (len(p.Slots.Permanent) == 1) != p.FailsafeMode || !p.StandbyCluster {
			t.Errorf("%s: synchronous mode %v, failsafe mode %t, slots %v", role, p.Sync.Mode, p.FailsafeMode, p.Slots.Permanent)
		}
	}
}

// Scripts hear of each reload that somebody asks for, whether the files changed or not (row H-213).
func TestScriptsHearOfAReload(t *testing.T) {
	f := newFacts()
	f.Local.Server, f.Local.Role = election.ServerRunning, election.RoleStandby
	if got := f.reloaded(false); got != nil {
		t.Errorf("nothing changed, and nobody asked: %v", got)
	}
	f.Reload(f.Config)
	for i, want := range []string{"[{on_reload replica}]", "[]"} {
		if got := fmt.Sprint(f.reloaded(false)); got != want {
			t.Errorf("look %d after a reload: %s, want %s", i+1, got, want)
		}
	}
	f.Policy.StandbyCluster, f.Own = true, election.Own{Revision: 1}
	if got := fmt.Sprint(f.reloaded(true)); got != "[{on_reload standby_leader}]" {
		t.Errorf("the leader of a standby cluster: %s", got)
	}
}
