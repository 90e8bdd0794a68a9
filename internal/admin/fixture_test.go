package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

const systemID uint64 = 7321456789012345678

// waitLimit is the timeout of the operations, on the clock of a testCluster.
const waitLimit = 10 * time.Second

// testCluster has the leader a and the standbys b and c. Its store, REST servers and client are real. The test decides
// how the agents respond, and its clock advances only while an operation waits.
type testCluster struct {
	*Client
	t          *testing.T
	store      *memory.Store // of the client
	agentStore *memory.Store
	// steps run one at a time, whenever an operation waits. The test fails if any is left over.
	steps []func()

	mu       sync.Mutex
	agents   map[string]*testAgent
	requests []string // such as "a restart"
}

// testAgent is the member behind a REST server. Change it with testCluster.update.
type testAgent struct {
	restapi.Node
	owner  *testCluster
	key    election.Member
	dataID string
	tags   map[string]any // in its status
	leads  bool           // passes the leader's health check
	reply  api.Reply      // to each change request

	lacksStore bool
}

func newTestCluster(t *testing.T, scope string) *testCluster {
	t.Helper()
	server := memory.NewServer(func() time.Duration { return 0 })
	c := &testCluster{t: t, store: server.Store("/c"), agentStore: server.Store("/c"), agents: map[string]*testAgent{}}
	agents, err := client.New(client.Options{})
	must(t, err)
	now := time.Now()
	c.Client = New(Options{
		Scope: scope, Store: c.store, Agents: agents,
		Now: func() time.Time { return now },
		Sleep: func(ctx context.Context, d time.Duration) error {
			now = now.Add(d)
			if len(c.steps) > 0 {
				c.steps[0]()
				c.steps = c.steps[1:]
			}
			return ctx.Err()
		},
	})
	c.put(dcs.KeyInitialize, fmt.Sprint(systemID))
	c.put(dcs.KeyConfig, "{}")
	for _, name := range []string{"a", "b", "c"} {
		c.startAgent(name)
	}
	c.lead("a", api.RolePrimary)
	t.Cleanup(func() {
		agents.Close()
		if len(c.steps) > 0 {
			t.Errorf("the operation on cluster %s returned %d steps early", scope, len(c.steps))
		}
	})
	return c
}

func (c *testCluster) startAgent(name string) {
	c.agents[name] = &testAgent{owner: c, dataID: "old", reply: api.Reply{Code: http.StatusOK}}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(c.t, err)
	server, err := restapi.New(restapi.Options{Listeners: []net.Listener{listener}}, c.agents[name], nil, zap.NewNop())
	must(c.t, err)
	must(c.t, server.Start())
	c.t.Cleanup(func() { _ = server.Stop(context.Background()) })
	c.update(name, func(a *testAgent) {
		a.key = election.Member{
			Name: name, Version: "4.1.4", PghaVersion: "0.1.0",
			APIURL: "http://" + listener.Addr().String() + "/patroni", ConnURL: "postgres://" + name + ":5432/postgres",
			State: election.StateRunning, Role: api.RoleReplica, ReplicationState: "streaming",
			Timeline: 1, XlogLocation: 1000,
		}
	})
}

// update changes an agent and publishes its member key.
func (c *testCluster) update(name string, change func(*testAgent)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(c.agents[name])
	c.put(dcs.MemberKey(name), string(dcs.EncodeMember(dcs.MemberData{Member: c.agents[name].key})))
}

// later adds a step that updates an agent.
func (c *testCluster) later(name string, change func(*testAgent)) {
	c.steps = append(c.steps, func() { c.update(name, change) })
}

func unreachable(a *testAgent) { a.key.APIURL = "http://127.0.0.1:1/patroni" }

func replies(r api.Reply) func(*testAgent) { return func(a *testAgent) { a.reply = r } }

func hasWAL(lsn pgstate.LSN) func(*testAgent) {
	return func(a *testAgent) { a.key.XlogLocation = lsn }
}

func hasRole(role string) func(*testAgent) { return func(a *testAgent) { a.key.Role = role } }

func (c *testCluster) lead(name, role string) {
	c.put(dcs.KeyLeader, name)
	c.update(name, func(a *testAgent) { a.key.Role, a.leads = role, true })
}

func (c *testCluster) put(key, value string) {
	_, err := c.agentStore.Apply(c.t.Context(), dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}})
	must(c.t, err)
}

func (c *testCluster) state() *cluster.State {
	snap, err := c.agentStore.Load(c.t.Context())
	must(c.t, err)
	return cluster.Decode(snap, c.opts.Scope)
}

// expectRequests compares all change requests that the agents have received, in order.
func (c *testCluster) expectRequests(want ...string) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(c.requests, want) {
		c.t.Errorf("cluster %s received %q, want %q", c.opts.Scope, c.requests, want)
	}
}

func (a *testAgent) Now() election.Instant { return time.Hour }

func (a *testAgent) LeaderUntil() election.Instant {
	a.owner.mu.Lock()
	defer a.owner.mu.Unlock()
	if a.leads {
		return 2 * time.Hour
	}
	return 0
}

func (a *testAgent) State() *api.State {
	a.owner.mu.Lock()
	defer a.owner.mu.Unlock()
	k := a.key
	return &api.State{
		Name: k.Name, Version: k.Version, PghaVersion: k.PghaVersion, Tags: a.tags,
		Server: api.ServerState{
			State: k.State, Role: k.Role, Responding: true, ReplicationState: k.ReplicationState,
			Location: k.XlogLocation, Received: k.XlogLocation, Replayed: k.XlogLocation, DataIncarnation: a.dataID,
		},
	}
}

func (a *testAgent) Fresh(context.Context) *api.State { return a.State() }

func (a *testAgent) CaughtUp(_ context.Context, lsn pgstate.LSN) (pgstate.LSN, bool) {
	received := a.State().Server.Received
	return received, received >= lsn
}

func (a *testAgent) record(request string) api.Reply {
	a.owner.mu.Lock()
	defer a.owner.mu.Unlock()
	a.owner.requests = append(a.owner.requests, a.key.Name+" "+request)
	return a.reply
}

func (a *testAgent) Switchover(context.Context, api.SwitchoverRequest) api.Reply {
	return a.record("switchover")
}

func (a *testAgent) Reinitialize(context.Context, api.ReinitializeRequest) api.Reply {
	return a.record("reinitialize")
}

func (a *testAgent) Restart(_ context.Context, req api.RestartRequest) api.Reply {
	return a.record(strings.TrimSpace("restart " + req.Role))
}

func (a *testAgent) PatchConfig(_ context.Context, raw json.RawMessage) api.Reply {
	if reply := a.record("config"); reply.Code != http.StatusOK {
		return reply
	}
	patch, err := ParseConfig(raw)
	if err != nil {
		return api.Failed(err)
	}
	doc, _, err := config.Patch(a.owner.state().Config.Raw, patch)
	if err != nil {
		return api.Failed(err)
	}
	a.owner.put(dcs.KeyConfig, string(doc))
	return api.ConfigDocument(doc)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expectError checks that err contains want, or is nil if want is empty.
func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("got error %v, want %q", err, want)
	}
}
