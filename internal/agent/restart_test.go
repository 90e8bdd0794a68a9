package agent

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// A scheduled restart is done at its time, once, and only to the server it was meant for.
func TestWhenAScheduledRestartIsDue(t *testing.T) {
	at := time.Date(2031, 5, 4, 3, 0, 0, 0, time.UTC)
	life := at.Add(-time.Hour)
	rows := []struct {
		name   string
		wall   time.Duration // after its time
		change func(*restapi.State, *restapi.RestartRequest)
		now    bool
		drop   string
	}{
		{name: "before its time", wall: -time.Millisecond},
		{name: "at its time", now: true},
		{name: "a little late", wall: 9 * time.Second, now: true},
		{name: "too late", wall: 11 * time.Second, drop: "its time is over"},
		{name: "restarted meanwhile", wall: -time.Minute, drop: "restarted meanwhile", change: func(st *restapi.State, _ *restapi.RestartRequest) {
			st.Server.StartTime = life.Add(time.Minute)
		}},
		{name: "paused", change: func(st *restapi.State, _ *restapi.RestartRequest) { st.Pause = true }},
		{name: "something else is being done", change: func(st *restapi.State, _ *restapi.RestartRequest) { st.Job = &restapi.Job{Kind: "clone"} }},
		{name: "the server is down", change: func(st *restapi.State, _ *restapi.RestartRequest) { st.Server = restapi.ServerState{} }},
		{name: "another role", drop: "conditions", change: func(_ *restapi.State, r *restapi.RestartRequest) { r.Role = restapi.RolePrimary }},
		{name: "its role", now: true, change: func(_ *restapi.State, r *restapi.RestartRequest) { r.Role = restapi.RoleReplica }},
		{name: "new enough", drop: "conditions", change: func(_ *restapi.State, r *restapi.RestartRequest) { r.PostgresVersion = "15.4" }},
		{name: "too old", now: true, change: func(_ *restapi.State, r *restapi.RestartRequest) { r.PostgresVersion = "15.5" }},
		{name: "nothing pending", drop: "conditions", change: func(_ *restapi.State, r *restapi.RestartRequest) { r.RestartPending = true }},
		{name: "a restart is pending", now: true, change: func(st *restapi.State, r *restapi.RestartRequest) {
			st.PendingRestart, r.RestartPending = true, true
		}},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			st := &restapi.State{Server: restapi.ServerState{
				Answering: true, State: election.StateRunning, Role: restapi.RoleReplica, StartTime: life, Version: 150004,
			}}
			s := schedule{Request: restapi.RestartRequest{Schedule: at}, Life: life}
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

// A restart that is forgotten is better than one that is done twice: it is struck off, on disk too, before it begins.
func TestAScheduledRestartIsDoneOnce(t *testing.T) {
	life, wall := time.Unix(1000, 0).UTC(), time.Unix(9000, 0).UTC()
	for name, r := range map[string]struct {
		at   time.Time
		told string // empty: it waits
	}{
		"its time has come": {wall, "restart.failed"},
		"its time is over":  {wall.Add(-time.Hour), "restart.dropped"},
		"it is for later":   {wall.Add(time.Hour), ""},
	} {
		t.Run(name, func(t *testing.T) {
			pg, dir := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
			said := agenttest.Tracker()
			all := &restarts{
				Tracker: said, pg: pg, publish: func() {}, restart: func(context.Context, time.Duration) string { return "nobody decides here" },
				state: func() *restapi.State {
					return &restapi.State{Server: restapi.ServerState{Answering: true, StartTime: life}}
				},
			}
			kept := func() *schedule { return loadSchedule(filepath.Join(dir, "data.pgha"), zap.NewNop()) }
			s := &schedule{Request: restapi.RestartRequest{Schedule: r.at, Timeout: time.Millisecond}, Life: life}
			if done, err := all.replace(nil, s); err != nil || !done || kept() == nil {
				t.Fatalf("not scheduled: %t, %v", done, err)
			}
			if done, _ := all.replace(nil, s); done {
				t.Error("a second one took its place")
			}
			do := all.work(&election.View{Wall: wall, Policy: election.Policy{LoopWait: 3 * time.Second}})
			if (do != nil) != (r.told != "") {
				t.Fatalf("due: %t", do != nil)
			}
			if do == nil {
				return
			}
			if err := do(t.Context()); err != nil || all.next.Load() != nil || kept() != nil || agenttest.FirstRule(said) != r.told {
				t.Errorf("%v; still scheduled: %v, on disk %v; told: %s", err, all.next.Load(), kept(), agenttest.FirstRule(said))
			}
		})
	}
}

func TestOlderThan(t *testing.T) {
	for _, r := range []struct {
		have  int
		want  string
		older bool
	}{{150004, "15.5", true}, {150004, "15.4", false}, {150004, "16.0", true}, {90605, "9.6.10", false}, {140010, "14.2.1", false}} {
		if got := olderThan(r.have, r.want); got != r.older {
			t.Errorf("olderThan(%d, %q) = %v, want %v", r.have, r.want, got, r.older)
		}
	}
}
