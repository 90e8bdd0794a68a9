package restapi

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeNode returns the values that a test configures. It counts all calls except those of Observer.
type fakeNode struct {
	state atomic.Pointer[api.State]
	now   atomic.Int64
	until atomic.Int64
	calls atomic.Int64

	FreshFunc        func(context.Context) *api.State
	ClusterFunc      func(context.Context) (api.ClusterView, error)
	PatchConfigFunc  func(context.Context, json.RawMessage) api.Reply
	PutConfigFunc    func(context.Context, json.RawMessage) api.Reply
	SwitchoverFunc   func(context.Context, api.SwitchoverRequest) api.Reply
	RestartFunc      func(context.Context, api.RestartRequest) api.Reply
	ReinitializeFunc func(context.Context, api.ReinitializeRequest) api.Reply
	FailsafeFunc     func(context.Context, api.FailsafeRequest) (api.Reply, pgstate.LSN)
	CaughtUpFunc     func(context.Context, pgstate.LSN) (pgstate.LSN, bool)
	HeartbeatFunc    func(from string, revision int64, sentAt election.Instant)
	duplicateProbes  []string
}

var (
	_ Node                  = (*fakeNode)(nil)
	_ HeartbeatObserver     = (*fakeNode)(nil)
	_ DuplicateNameObserver = (*fakeNode)(nil)
)

// at is the current instant in all tests, unless they change it.
const at = 1000 * time.Second

func newFakeNode(change func(*api.State)) *fakeNode {
	n := &fakeNode{}
	n.now.Store(int64(at))
	n.publish(change)
	return n
}

func (n *fakeNode) publish(change func(*api.State)) {
	st := replicaState()
	if change != nil {
		change(st)
	}
	n.state.Store(st)
}

func (n *fakeNode) lead(left time.Duration) *fakeNode {
	n.until.Store(int64(at + left))
	return n
}

func (n *fakeNode) State() *api.State             { return n.state.Load() }
func (n *fakeNode) Now() election.Instant         { return election.Instant(n.now.Load()) }
func (n *fakeNode) LeaderUntil() election.Instant { return election.Instant(n.until.Load()) }

func (n *fakeNode) Heartbeat(from string, revision int64, sentAt election.Instant) {
	if n.HeartbeatFunc != nil {
		n.HeartbeatFunc(from, revision, sentAt)
	}
}

func (n *fakeNode) DuplicateName(from, incarnation string) bool {
	n.duplicateProbes = append(n.duplicateProbes, from+" "+incarnation)
	return incarnation != "successor"
}

func (n *fakeNode) Fresh(ctx context.Context) *api.State {
	n.calls.Add(1)
	if n.FreshFunc == nil {
		return n.state.Load()
	}
	return n.FreshFunc(ctx)
}

func (n *fakeNode) Cluster(ctx context.Context) (api.ClusterView, error) {
	n.calls.Add(1)
	if n.ClusterFunc == nil {
		return api.ClusterView{}, errors.New("consensus store unavailable")
	}
	return n.ClusterFunc(ctx)
}

func (n *fakeNode) PatchConfig(ctx context.Context, b json.RawMessage) api.Reply {
	n.calls.Add(1)
	if n.PatchConfigFunc == nil {
		return api.ConfigDocument(b)
	}
	return n.PatchConfigFunc(ctx, b)
}

func (n *fakeNode) PutConfig(ctx context.Context, b json.RawMessage) api.Reply {
	n.calls.Add(1)
	if n.PutConfigFunc == nil {
		return api.ConfigDocument(b)
	}
	return n.PutConfigFunc(ctx, b)
}

func (n *fakeNode) Switchover(ctx context.Context, r api.SwitchoverRequest) api.Reply {
	n.calls.Add(1)
	if n.SwitchoverFunc == nil {
		if !r.ScheduledAt.IsZero() {
			return r.Scheduled()
		}
		return r.Succeeded("b")
	}
	return n.SwitchoverFunc(ctx, r)
}

func (n *fakeNode) CancelSwitchover(context.Context) api.Reply {
	n.calls.Add(1)
	return api.SwitchoverCancelled()
}

func (n *fakeNode) Restart(ctx context.Context, r api.RestartRequest) api.Reply {
	n.calls.Add(1)
	if n.RestartFunc == nil {
		if !r.Schedule.IsZero() {
			return api.RestartScheduled()
		}
		return api.Restarted()
	}
	return n.RestartFunc(ctx, r)
}

func (n *fakeNode) CancelRestart(context.Context) api.Reply {
	n.calls.Add(1)
	return api.RestartCancelled()
}

func (n *fakeNode) Reload(context.Context) api.Reply {
	n.calls.Add(1)
	return api.ReloadScheduled()
}

func (n *fakeNode) Reinitialize(ctx context.Context, r api.ReinitializeRequest) api.Reply {
	n.calls.Add(1)
	if n.ReinitializeFunc == nil {
		return api.ReinitializeStarted()
	}
	return n.ReinitializeFunc(ctx, r)
}

func (n *fakeNode) Failsafe(ctx context.Context, r api.FailsafeRequest) (api.Reply, pgstate.LSN) {
	n.calls.Add(1)
	if n.FailsafeFunc == nil {
		return api.FailsafeAccepted(), 50331648
	}
	return n.FailsafeFunc(ctx, r)
}

func (n *fakeNode) CaughtUp(ctx context.Context, lsn pgstate.LSN) (pgstate.LSN, bool) {
	n.calls.Add(1)
	if n.CaughtUpFunc == nil {
		return lsn, true
	}
	return n.CaughtUpFunc(ctx, lsn)
}

// replicaState returns the state of a healthy standby that streams from member a.
func replicaState() *api.State {
	return &api.State{
		Name: "b", Scope: "demo", Version: "4.1.4", PghaVersion: "0.1.0", Incarnation: "i1", Epoch: 7,
		Server: api.ServerState{
			ObservedAt: at, State: election.StateRunning, Role: api.RoleReplica, Responding: true,
			Writable: pgstate.No, StartTime: time.Date(2026, 5, 4, 3, 2, 1, 123456000, time.UTC),
			Version: 150004, Timeline: 3, Received: 50331648, Replayed: 50331648,
			ReplayedTimestamp: time.Date(2026, 5, 4, 4, 0, 0, 0, time.UTC), LatestEnd: 50331648,
			ReplicationState: "streaming", SystemID: "7300000000000000001", DataIncarnation: "d1",
			UpstreamSeen: at - 40*time.Millisecond,
		},
		Tags:             map[string]any{"az": "eu-1", "weight": 10, "ssd": true},
		FailoverPriority: 1,
		ViewUntil:        at + 8*time.Second,
		View: api.ViewState{
			Leader: "a", LeaderOptime: 50331648, MaximumLag: 1 << 20, FailsafeMode: true, FailsafeMember: true,
			MemberAPIURLs: []string{"http://127.0.0.1:8008/patroni", "http://127.0.0.2:8008/patroni"},
			Config:        json.RawMessage(`{"ttl":10,"loop_wait":3}`),
			History:       json.RawMessage(`[[1,25165824,"no recovery target specified","2026-05-04T03:00:00+00:00","a"]]`),
			Failsafe:      json.RawMessage(`{"a":"http://127.0.0.1:8008/patroni"}`),
		},
		DCSLastSeen: time.Date(2026, 5, 4, 4, 0, 1, 0, time.UTC),
		TTL:         10 * time.Second,
		NextLoop:    at + 3*time.Second,
		Loop:        api.LoopState{Count: 42, LastAt: at - 100*time.Millisecond, Since: at - 100*time.Millisecond, Rule: "replica.follow", Reason: "streaming from leader a"},
	}
}

// primaryState turns st into a healthy primary that holds the leader key.
func primaryState(st *api.State) {
	st.Name = "a"
	st.Server.Role = api.RolePrimary
	st.Server.Writable = pgstate.Yes
	st.Server.Location = 50331648
	st.Server.Received, st.Server.Replayed, st.Server.LatestEnd = 0, 0, 0
	st.Server.ReplayedTimestamp = time.Time{}
	st.Server.ReplicationState = ""
	st.Server.UpstreamSeen = 0
	addr := "127.0.0.2"
	st.Replication = []api.ReplicationRow{{
		Username: "replicator", ApplicationName: "b", ClientAddr: &addr, State: "streaming", SyncState: "async",
	}}
}

// newTestServer returns a server for node. It is bound to a free port for tests that need a real connection.
func newTestServer(t testing.TB, node Node, change func(*Options)) *Server {
	t.Helper()
	o := Options{Listen: []string{"127.0.0.1:0"}}
	if change != nil {
		change(&o)
	}
	log := nopLogger()
	if t, ok := t.(*testing.T); ok {
		log = zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel))
	}
	s, err := New(o, node, nil, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return s
}

// doRequest sends a request directly to the handler.
func doRequest(s *Server, method, target, body string, change ...func(*http.Request)) *httptest.ResponseRecorder {
	var r *http.Request
	if body == "" {
		r = httptest.NewRequest(method, target, nil)
	} else {
		r = httptest.NewRequest(method, target, strings.NewReader(body))
		r.Header.Set("Content-Length", "1") // present as in a real request; the value is unused
	}
	for _, c := range change {
		c(r)
	}
	w := httptest.NewRecorder()
	s.serve(w, r)
	return w
}

func nopLogger() *zap.Logger { return zap.NewNop() }
