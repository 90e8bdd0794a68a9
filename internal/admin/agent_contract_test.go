package admin

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// busyNode is an agent that is taking a base backup. It implements only the methods that this test reaches.
type busyNode struct{ restapi.Node }

func (busyNode) Now() election.Instant                   { return time.Hour }
func (busyNode) LeaderUntil() election.Instant           { return 0 }
func (n busyNode) Fresh(context.Context) *api.State      { return n.State() }
func (busyNode) Reload(context.Context) api.Reply        { return api.ReloadScheduled() }
func (busyNode) CancelRestart(context.Context) api.Reply { return api.NoRestartScheduled() }

func (busyNode) Reinitialize(context.Context, api.ReinitializeRequest) api.Reply {
	return api.InProgress("reinitialize")
}

func (busyNode) State() *api.State {
	at := time.Date(2031, 5, 4, 1, 0, 0, 0, time.UTC)
	return &api.State{
		Name: "c", Scope: "demo", Version: "4.1.4", PghaVersion: "0.1.0",
		Server: api.ServerState{
			State: election.StateCreating, Role: "replica",
			Frozen: &api.Freeze{
				Epoch: 7, LeaderRevision: 50, Since: time.Hour - 2*time.Second, Proven: true, Voted: true, Timeline: 2,
				LSN: 0x4000000,
			},
		},
		LostLeader: 50, Fencer: api.FencerState{PromiseUntil: time.Hour + 3*time.Second},
		Sync: api.SyncState{Voters: []string{"b"}, Wait: 1, Quorum: 1, Applied: "no"},
		Job: &api.Job{
			Kind: "clone", Detail: "from a", Started: time.Hour - time.Minute, Done: 1 << 30, Total: 4 << 30,
			Rate: 100 << 20,
		},
		Decisions: []api.Decision{
			{At: at, Rule: "older", Reason: "first"},
			{At: at.Add(time.Second), Rule: "newer", Reason: "second", Change: "a leader", Actions: []string{"clone"}, Result: "running"},
		},
		Loop: api.LoopState{
			Rule: "newer", Reason: "second", LastAt: time.Hour, Since: time.Hour - time.Second,
			Problems: []problem.Problem{diskFull()},
		},
		Tasks: []api.Task{{Name: "compare settings", Scope: "always", StartedAt: time.Hour - time.Minute, Failure: "timed out"}, {Name: "check logins"}},
	}
}

// TestClient_DecodesRealServerResponses runs the real REST server to detect a field that is renamed on only one side.
func TestClient_DecodesRealServerResponses(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, err := restapi.New(restapi.Options{Listeners: []net.Listener{listener}}, busyNode{}, nil,
		zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Stop(context.WithoutCancel(t.Context())); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	agents, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	s := New(Options{Agents: agents})
	m := cluster.Member{
		Member: election.Member{
			Name: "c", APIURL: "http://" + listener.Addr().String() + "/patroni", PghaVersion: "0.1.0",
		},
	}

	why := s.Explain(t.Context(), new(cluster.State), []cluster.Member{m}, 3)[0]
	at := time.Date(2031, 5, 4, 1, 0, 0, 0, time.UTC)
	if why.Member != "c" || why.Role != "replica" || why.State != "creating replica" || !why.Reachable {
		t.Errorf("got %+v", why)
	}
	wantWhy := api.Explanation{
		Now: api.CurrentRule{
			Rule: "newer", Reason: "second", AgeMS: 1000, Problems: []problem.Problem{diskFull()},
			Tasks: []api.Task{{Name: "compare settings", Scope: "always", AgeMS: 60000, Failure: "timed out"}, {Name: "check logins"}},
		},
		Frozen: &api.Freeze{
			Epoch: 7, LeaderRevision: 50, AgeMS: 2000, Proven: true, Voted: true, Timeline: 2, LSN: 0x4000000,
		},
		LostLeader: 50, PromiseMS: 3000,
		Sync: &api.SyncState{Voters: []string{"b"}, Wait: 1, Quorum: 1, Applied: "no"},
		Decisions: []api.Decision{
			{At: at.Add(time.Second), Rule: "newer", Reason: "second", Change: "a leader", Actions: []string{"clone"}, Result: "running"},
			{At: at, Rule: "older", Reason: "first", Actions: []string{}},
		},
	}
	if diff := cmp.Diff(wantWhy, why.Explanation); diff != "" {
		t.Errorf("why (-want +got):\n%s", diff)
	}
	st, err := s.MemberStatus(t.Context(), m)
	if err != nil {
		t.Fatal(err)
	}
	wantJob := api.Job{AgeMS: 60000, Kind: "clone", Detail: "from a", Done: 1 << 30, Total: 4 << 30, Rate: 100 << 20, Progress: 0.25}
	if diff := cmp.Diff(wantJob, st.Pgha.Job); diff != "" || st.State != "creating replica" || st.Patroni.Version != "4.1.4" {
		t.Errorf("status %+v, job (-want +got):\n%s", st, diff)
	}
	for _, tc := range []struct {
		method, path string
		body         any
		code         int
		text         string
		outcome      api.Outcome
	}{
		{http.MethodPost, "/reload", nil, http.StatusAccepted, "reload scheduled", api.OutcomeScheduled},
		{
			http.MethodPost, "/reinitialize",
			map[string]any{},
			http.StatusServiceUnavailable, "reinitialize already in progress", api.OutcomeInProgress,
		},
		{http.MethodDelete, "/restart", nil, http.StatusNotFound, "no restarts are scheduled", api.OutcomeNotNeeded},
		{http.MethodPost, "/switchover", map[string]any{"leader": ""}, http.StatusBadRequest, "", api.OutcomeInvalid},
	} {
		r, err := s.send(t.Context(), m, tc.method, tc.path, tc.body)
		if err != nil || r.Status != tc.code || r.Outcome != tc.outcome || tc.text != "" && r.Text != tc.text {
			t.Errorf("%s %s: got %d %s %q, %v; want %d %s %q",
				tc.method, tc.path, r.Status, r.Outcome, r.Text, err, tc.code, tc.outcome, tc.text)
		}
	}
}

func diskFull() problem.Problem {
	return problem.New(problem.DiskFull, "disk is full").WithRemedy("free some space").WithField("free_bytes", 4096)
}
