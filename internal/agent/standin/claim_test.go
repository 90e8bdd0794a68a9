package standin

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// startingAgent has not read the consensus store yet.
type startingAgent struct {
	restapi.Observer
	state restapi.State
}

func (a *startingAgent) State() *restapi.State { return &a.state }

func TestReady_EveryLeaderWaitsForItsKey(t *testing.T) {
	for name, c := range map[string]struct {
		role        string
		armed, want bool
	}{
		"standby":        {restapi.RoleReplica, false, true},
		"standby leader": {restapi.RoleReplica, true, false},
		"primary":        {restapi.RolePrimary, true, false},
	} {
		var a startingAgent
		a.state.Server = restapi.ServerState{State: election.StateRunning, Responding: true, Role: c.role}
		a.state.Fencer.Armed = c.armed
		if got := ready(&a, leaderReadyTimeout); got != c.want {
			t.Errorf("%s: ready = %t", name, got)
		}
		if !ready(&a, leaderReadyTimeout+1) {
			t.Errorf("%s: the wait has no limit", name)
		}
	}
}
