package agent

import (
	"reflect"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
)

func standbyAt(second int, leader, replayed pgstate.LSN) *api.State {
	return &api.State{
		View: api.ViewState{LeaderOptime: leader},
		Server: api.ServerState{
			Role: api.RoleReplica, Responding: true, ObservedAt: time.Duration(second) * time.Second,
			Received: replayed, Replayed: replayed,
		},
	}
}

func TestLag_FollowsTheOldestUnreplayedWAL(t *testing.T) {
	var clock lagClock
	for _, step := range []struct {
		what  string
		state *api.State
		want  *api.Lag
	}{
		{"caught up", standbyAt(0, 100, 100), &api.Lag{}},
		{"idle for an hour", standbyAt(3600, 100, 100), &api.Lag{}},
		{"first write after that", standbyAt(3610, 200, 100), &api.Lag{Bytes: 100}},
		{"replay is stuck", standbyAt(3620, 300, 100), &api.Lag{Bytes: 200, Seconds: 10}},
		{"the server is down", &api.State{}, nil},
		{"stuck while the leader is idle", standbyAt(3700, 300, 100), &api.Lag{Bytes: 200, Seconds: 90}},
		{"partly replayed", standbyAt(3710, 300, 250), &api.Lag{Bytes: 50, Seconds: 90}},
		{"a new leader has less WAL", standbyAt(3720, 280, 250), &api.Lag{Bytes: 30}},
		{"ahead of the published position", standbyAt(3730, 280, 400), &api.Lag{}},
		{"promoted", &api.State{Server: api.ServerState{Role: api.RolePrimary, Responding: true}}, nil},
	} {
		if got := clock.observe(step.state); !reflect.DeepEqual(got, step.want) {
			t.Errorf("%s: lag = %+v, want %+v", step.what, got, step.want)
		}
	}
}

func TestLag_CountsReceivedWALWithoutTheStore(t *testing.T) {
	state := standbyAt(1, 0, 100)
	state.Server.Received = 500
	if got := new(lagClock).observe(state); got.Bytes != 400 {
		t.Errorf("lag = %+v, want 400 bytes", got)
	}
}

func TestLag_LongDelayNeedsBoundedMemory(t *testing.T) {
	const delay = 4 * maxMarks
	var clock lagClock
	for second := 1; second <= 3*delay; second++ {
		lag := clock.observe(standbyAt(second, pgstate.LSN(second), pgstate.LSN(max(1, second-delay))))
		if second > delay && (lag.Seconds > delay || lag.Seconds < 0.99*delay) || len(clock.marks) > maxMarks {
			t.Fatalf("second %d: lag = %+v with %d marks, want about %d s", second, lag, len(clock.marks), delay)
		}
	}
}
