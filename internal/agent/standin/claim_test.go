package standin

import (
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// startingAgent has not read the consensus store yet.
type startingAgent struct {
	restapi.Observer
	state api.State
}

func (a *startingAgent) State() *api.State { return &a.state }

func TestReady_EveryLeaderWaitsForItsKey(t *testing.T) {
	for name, c := range map[string]struct {
		role        string
		armed, want bool
	}{
		"standby":        {api.RoleReplica, false, true},
		"standby leader": {api.RoleReplica, true, false},
		"primary":        {api.RolePrimary, true, false},
	} {
		var a startingAgent
		a.state.Server = api.ServerState{State: election.StateRunning, Responding: true, Role: c.role}
		a.state.Fencer.Armed = c.armed
		if got := ready(&a, leaderReadyTimeout); got != c.want {
			t.Errorf("%s: ready = %t", name, got)
		}
		if !ready(&a, leaderReadyTimeout+1) {
			t.Errorf("%s: the wait has no limit", name)
		}
	}
}
