package kube

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

func TestReplaceWhenStuck_OnlyIdleAndOutdated(t *testing.T) {
	in := func(s election.MemberState) restapi.ServerState { return restapi.ServerState{State: s} }
	for name, tt := range map[string]struct {
		state    restapi.State
		revision string
		deleted  bool
	}{
		"stopped":      {restapi.State{Server: in(election.StateStopped)}, "old", true},
		"start failed": {restapi.State{Server: in(election.StateStartFailed)}, "old", true},
		"clone failed": {restapi.State{Server: in(election.StateCreating)}, "old", true},
		"current":      {restapi.State{Server: in(election.StateStopped)}, "new", false},
		"cloning":      {restapi.State{Server: in(election.StateCreating), Job: &restapi.Job{}}, "old", false},
		"paused":       {restapi.State{Server: in(election.StateStopped), Pause: true}, "old", false},
		"recovering":   {restapi.State{Server: in(election.StateStarting)}, "old", false},
		"unresponsive": {restapi.State{Server: in(election.StateRunning)}, "old", false},
		"upgrading":    {restapi.State{Server: in(election.StateUpgrading)}, "old", false},
		"kept":         {restapi.State{Server: in(election.StateKept)}, "old", false},
		"unknown":      {restapi.State{}, "old", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, api := newServer(t)
			s.setRevision("new")
			s.addPod("pg-1", "", tt.revision)
			tt.state.Name = "pg-1"
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go api.replaceWhenStuck(ctx, feature.Env{
				Log: zap.NewNop(), Status: func() *restapi.State { return &tt.state },
				Snapshot: func() dcs.Snapshot { return dcs.Snapshot{} },
			})
			for _, want := range []bool{false, tt.deleted} {
				time.Sleep(StuckDelay - time.Second)
				if deleted := s.roles() == ""; deleted != want {
					t.Errorf("%s: deleted = %t, want %t", name, deleted, want)
				}
			}
		})
	}
}
