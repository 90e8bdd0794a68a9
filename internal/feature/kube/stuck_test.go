package kube

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestReplaceWhenStuck_OnlyIdleAndOutdated(t *testing.T) {
	in := func(s election.MemberState) api.ServerState { return api.ServerState{State: s} }
	for name, tt := range map[string]struct {
		state    api.State
		revision string
		deleted  bool
	}{
		"stopped":      {api.State{Server: in(election.StateStopped)}, "old", true},
		"start failed": {api.State{Server: in(election.StateStartFailed)}, "old", true},
		"clone failed": {api.State{Server: in(election.StateCreating)}, "old", true},
		"current":      {api.State{Server: in(election.StateStopped)}, "new", false},
		"cloning":      {api.State{Server: in(election.StateCreating), Job: &api.Job{}}, "old", false},
		"paused":       {api.State{Server: in(election.StateStopped), Pause: true}, "old", false},
		"recovering":   {api.State{Server: in(election.StateStarting)}, "old", false},
		"unresponsive": {api.State{Server: in(election.StateRunning)}, "old", false},
		"upgrading":    {api.State{Server: in(election.StateUpgrading)}, "old", false},
		"kept":         {api.State{Server: in(election.StateKept)}, "old", false},
		"unknown":      {api.State{}, "old", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, client := kubetest.New()
			s.SetRevision("new")
			s.AddPod("pg-1", "", tt.revision)
			tt.state.Name = "pg-1"
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go replaceWhenStuck(ctx, client, feature.Env{
				Log: zap.NewNop(), Status: func() *api.State { return &tt.state },
				Snapshot: func() dcs.Snapshot { return dcs.Snapshot{} },
			})
			for _, want := range []bool{false, tt.deleted} {
				time.Sleep(StuckDelay - time.Second)
				if deleted := s.Roles() == ""; deleted != want {
					t.Errorf("%s: deleted = %t, want %t", name, deleted, want)
				}
			}
		})
	}
}
