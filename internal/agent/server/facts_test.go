package server

import (
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// A primary that is configured to follow another cluster may have to stay primary, so it keeps its replication mode and
// slots.
func TestSetConfig_PrimaryKeepsModeWithStandbyCluster(t *testing.T) {
	d, _, err := config.ParseDynamic([]byte(`{"synchronous_mode": true, "failsafe_mode": true, "standby_cluster": {"host": "h"}, "slots": {"cdc": {"database": "app", "plugin": "pgoutput"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	for role, mode := range map[pgstate.Role]election.SyncMode{pgstate.RolePrimary: election.SyncOn, pgstate.RoleStandby: election.SyncOff} {
		f := newFacts()
		f.Local.Role = role
		f.SetConfig(f.Config, d)
		if p := f.Policy; p.Sync.Mode != mode || p.FailsafeMode != (role == pgstate.RolePrimary) || (len(p.Slots.Permanent) == 1) != p.FailsafeMode || !p.StandbyCluster {
			t.Errorf("%s: synchronous mode %v, failsafe mode %t, slots %v", role, p.Sync.Mode, p.FailsafeMode, p.Slots.Permanent)
		}
	}
}

// on_reload runs for every requested reload, even if no file changed (row H-213).
func TestReloaded_Events(t *testing.T) {
	f := newFacts()
	f.Local.Server, f.Local.Role = election.ServerRunning, pgstate.RoleStandby
	if got := f.reloaded(false); got != nil {
		t.Errorf("no change and no request: %v", got)
	}
	f.Reload(f.Config)
	for i, want := range []string{"[{on_reload replica}]", "[]"} {
		if got := fmt.Sprint(f.reloaded(false)); got != want {
			t.Errorf("call %d after a reload: %s, want %s", i+1, got, want)
		}
	}
	f.Policy.StandbyCluster, f.Leadership = true, election.LeaderLease{Revision: 1}
	if got := fmt.Sprint(f.reloaded(true)); got != "[{on_reload standby_leader}]" {
		t.Errorf("the leader of a standby cluster: %s", got)
	}
}
