package agent

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// A scheduled restart runs at the scheduled time, and only for the postmaster it was scheduled for.
func TestScheduledRestart_Due(t *testing.T) {
	at := time.Date(2031, 5, 4, 3, 0, 0, 0, time.UTC)
	startTime := at.Add(-time.Hour)
	rows := []struct {
		name   string
		wall   time.Duration // relative to the scheduled time
		change func(*api.State, *api.RestartRequest)
		now    bool
		drop   string
	}{
		{name: "early", wall: -time.Millisecond},
		{name: "on time", now: true},
		{name: "slightly late", wall: 9 * time.Second, now: true},
		{name: "too late", wall: 11 * time.Second, drop: "the scheduled time was missed"},
		{
			name: "already restarted", wall: -time.Minute, drop: "has been restarted",
			change: func(st *api.State, _ *api.RestartRequest) {
				st.Server.StartTime = startTime.Add(time.Minute)
			},
		},
		{name: "paused", change: func(st *api.State, _ *api.RestartRequest) { st.Pause = true }},
		{
			name: "job in progress", change: func(st *api.State, _ *api.RestartRequest) {
				st.Job = &api.Job{Kind: "clone"}
			},
		},
		{
			name: "server is down", change: func(st *api.State, _ *api.RestartRequest) {
				st.Server = api.ServerState{}
			},
		},
		{
			name: "role differs", drop: "conditions",
			change: func(_ *api.State, r *api.RestartRequest) { r.Role = api.RolePrimary },
		},
		{
			name: "role matches", now: true, change: func(_ *api.State, r *api.RestartRequest) {
				r.Role = api.RoleReplica
			},
		},
		{
			name: "version is not older", drop: "conditions",
			change: func(_ *api.State, r *api.RestartRequest) { r.PostgresVersion = "15.4" },
		},
		{
			name: "version is older", now: true,
			change: func(_ *api.State, r *api.RestartRequest) { r.PostgresVersion = "15.5" },
		},
		{
			name: "no pending restart", drop: "conditions",
			change: func(_ *api.State, r *api.RestartRequest) { r.RestartPending = true },
		},
		{name: "pending restart", now: true, change: func(st *api.State, r *api.RestartRequest) {
			st.PendingRestart, r.RestartPending = true, true
		}},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			st := &api.State{Server: api.ServerState{
				Responding: true, State: election.StateRunning, Role: api.RoleReplica, StartTime: startTime,
				Version: 150004,
			}}
			s := schedule{Request: api.RestartRequest{Schedule: at}, PostmasterStart: startTime}
			if r.change != nil {
				r.change(st, &s.Request)
			}
			now, drop := s.due(st, at.Add(r.wall), 3*time.Second)
			if now != r.now || (drop != "") != (r.drop != "") || !strings.Contains(drop, r.drop) {
				t.Errorf("got %t, %q; want %t, %q", now, drop, r.now, r.drop)
			}
		})
	}
}

// The schedule is deleted from memory and disk before the restart starts, so that it cannot run twice.
func TestScheduledRestart_RunsOnce(t *testing.T) {
	startTime, wall := time.Unix(1000, 0).UTC(), time.Unix(9000, 0).UTC()
	for name, r := range map[string]struct {
		at        time.Time
		wantEvent string // empty if the restart remains scheduled
	}{
		"due now":                       {wall, "restart.failed"},
		"the scheduled time was missed": {wall.Add(-time.Hour), "restart.dropped"},
		"not due yet":                   {wall.Add(time.Hour), ""},
	} {
		t.Run(name, func(t *testing.T) {
			pg, dir := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
			tracker := agenttest.Tracker()
			all := &restarts{
				Tracker: tracker, pg: pg, publish: func() {},
				restart: func(context.Context, api.RestartRequest) string { return "decision loop is not running" },
				state: func() *api.State {
					return &api.State{Server: api.ServerState{Responding: true, StartTime: startTime}}
				},
			}
			saved := func() *schedule { return loadSchedule(filepath.Join(dir, "data.pgha"), zap.NewNop()) }
			s := &schedule{
				Request: api.RestartRequest{Schedule: r.at, Timeout: time.Millisecond}, PostmasterStart: startTime,
			}
			if done, err := all.replace(nil, s); err != nil || !done || saved() == nil {
				t.Fatalf("could not schedule the restart: done = %t, error %v", done, err)
			}
			if done, _ := all.replace(nil, s); done {
				t.Error("second schedule replaced the first")
			}
			do := all.work(&election.View{Wall: wall, Policy: election.Policy{LoopWait: 3 * time.Second}})
			if (do != nil) != (r.wantEvent != "") {
				t.Fatalf("unexpected due = %t", do != nil)
			}
			if do == nil {
				return
			}
			if err := do(t.Context()); err != nil || all.next.Load() != nil || saved() != nil ||
				agenttest.FirstRule(tracker) != r.wantEvent {
				t.Errorf("got error %v, schedule %v in memory and %v on disk, event %s", err, all.next.Load(), saved(),
					agenttest.FirstRule(tracker))
			}
		})
	}
}

func TestOlderThan(t *testing.T) {
	for _, r := range []struct {
		have  int
		want  string
		older bool
	}{
		{150004, "15.5", true},
		{150004, "15.4", false},
		{150004, "16.0", true},
		{90605, "9.6.10", false},
		{140010, "14.2.1", false},
	} {
		if got := olderThan(r.have, r.want); got != r.older {
			t.Errorf("olderThan(%d, %q) = %v, want %v", r.have, r.want, got, r.older)
		}
	}
}
