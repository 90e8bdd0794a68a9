package peer

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// newPeers returns Peers for cluster main, and the view that it uses.
func newPeers(t *testing.T) (p *Peers, v *election.View) {
	t.Helper()
	others, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	v = &election.View{Self: election.Self{Name: "a"}}
	return &Peers{
		Tracker: agenttest.Tracker(), Client: others, Scope: "main",
		View: func() *election.View { return v }, UnresponsiveLeader: func() string { return "" }, ShutDown: func() {},
	}, v
}

// slowPatroni is a primary that responds slowly.
type slowPatroni struct {
	Requester
	takes time.Duration
}

func (p *slowPatroni) ProbeAll(ctx context.Context, targets []client.Target, limit time.Duration) (all []client.Probe) {
	status, _ := client.ParsePeer([]byte(`{"state":"running","role":"master","server_version":150004,"timeline":1,"xlog":{"location":100},"patroni":{"version":"3.0.2","name":"p"}}`))
	if wait.Sleep(ctx, min(limit, p.takes)); p.takes > limit {
		return []client.Probe{{Target: targets[0], Err: errNoResponse}}
	}
	return []client.Probe{{Target: targets[0], Status: status}}
}

// A Patroni whose loop hangs loses its keys while its server accepts writes. It gets Patroni's probe timeout, even
// before the store confirms that its lease has expired.
func TestProbe_WaitsForPatroniWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen, logs := observer.New(zap.WarnLevel)
		p, v := newPeers(t)
		p.Log = zap.New(seen)
		v.Store.Vacancy = election.Vacancy{Since: 1, Patroni: "p", LeaseExpired: pgstate.Unknown}
		for _, slow := range []time.Duration{2 * ProbeTimeout, 0} {
			p.Client = &slowPatroni{takes: slow}
			received := election.Probes{Responses: p.Probe(t.Context(), []election.Member{{Name: "p", APIURL: "http://p/patroni"}})}
			if p, _ := received.Response("p"); !p.Responded || p.Role != pgstate.RolePrimary {
				t.Errorf("after %s: got %+v, want a primary", slow, p)
			}
		}
		if got := logs.FilterField(zap.String("code", string(problem.PatroniPrimaryNotFenced))).Len(); got != 1 {
			t.Errorf("reported %d times, want once", got)
		}
	})
}

// countingRequester counts the members that are probed.
type countingRequester struct {
	Requester
	probed int
}

func (r *countingRequester) ProbeAll(_ context.Context, targets []client.Target, _ time.Duration) []client.Probe {
	r.probed = len(targets)
	return nil
}

// After a power cut of all hosts, the last leader runs as a standby, and the voters wait for its WAL position.
func TestProbe_IncludesLostLeaderForRestartedVoter(t *testing.T) {
	for restarted, want := range map[bool]int{false: 0, true: 1} {
		p, v := newPeers(t)
		requester := &countingRequester{}
		p.Client, p.UnresponsiveLeader = requester, func() string { return "b" }
		v.Store.Cluster.Votes = []election.Vote{{Name: "a", Restarted: restarted}}
		p.Probe(t.Context(), []election.Member{{Name: "b", APIURL: "http://b/patroni"}})
		if requester.probed != want {
			t.Errorf("restarted %t: probed %d members, want %d", restarted, requester.probed, want)
		}
	}
}

// Simulation seed 2305843010613704469: such a position let another member win, and acknowledged rows were lost.
func TestProbeOf_ReplayingStandbyHasNoPosition(t *testing.T) {
	response := client.Probe{Status: api.Status{Xlog: api.Position{Known: true, Received: 100, Replayed: 100}, Role: "replica"}}
	if got := probeOf(response); got.LSN != 100 {
		t.Errorf("got %s", got.LSN)
	}
	response.Status.Pgha.ReplayingWAL = true
	if got := probeOf(response); got.LSN != 0 || !got.Responded {
		t.Errorf("got %+v", got)
	}
}

// A Patroni without positions counts as a standby only if its server is certainly down.
func TestProbeOf_StoppedPatroni(t *testing.T) {
	for body, want := range map[string]pgstate.Role{
		`{"state":"stopped","role":"demoted"}`:                          pgstate.RoleStandby,
		`{"state":"stopped","role":"replica"}`:                          pgstate.RoleStandby,
		`{"state":"stopped","role":"master"}`:                           pgstate.RoleUnknown,
		`{"state":"stopping","role":"demoted"}`:                         pgstate.RoleUnknown,
		`{"state":"stop failed","role":"demoted"}`:                      pgstate.RoleUnknown,
		`{"state":"stopped","role":"replica","pgha":{"version":"1.0"}}`: pgstate.RoleUnknown,
	} {
		status, _ := client.ParsePeer([]byte(body))
		if got := probeOf(client.Probe{Status: status}); got.Role != want || got.Responded {
			t.Errorf("%s: got %+v", body, got)
		}
	}
}

// A member reads its tags from its configuration, and the others read the published ones. The results must agree, or
// members would rank each other differently.
func TestTags_DecodeConsistently(t *testing.T) {
	plain := election.Tags{FailoverPriority: 1, SyncPriority: 1}
	for _, r := range []struct {
		tags config.Tags
		want func(*election.Tags)
	}{
		{config.Tags{}, func(*election.Tags) {}},
		{config.Tags{"nofailover": false, "nosync": false, "clonefrom": int64(0)}, func(*election.Tags) {}},
		{config.Tags{"nofailover": "false"}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"nofailover": "t"}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"nofailover": ""}, func(*election.Tags) {}},
		{config.Tags{"nofailover": nil, "failover_priority": int64(0)}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"nofailover": "t", "failover_priority": "5"}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"failover_priority": "t"}, func(*election.Tags) {}},
		{config.Tags{"failover_priority": "5"}, func(e *election.Tags) { e.FailoverPriority = 5 }},
		{config.Tags{"failover_priority": int64(5), "nofailover": false}, func(e *election.Tags) { e.FailoverPriority = 5 }},
		{config.Tags{"failover_priority": int64(0), "nofailover": false}, func(e *election.Tags) { e.FailoverPriority = 0 }},
		{config.Tags{"failover_priority": "0"}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"sync_priority": "5"}, func(e *election.Tags) { e.SyncPriority = 5 }},
		{config.Tags{"nosync": "false"}, func(e *election.Tags) { e.NoSync, e.SyncPriority = true, 0 }},
		{config.Tags{"nostream": "t"}, func(*election.Tags) {}},
		{config.Tags{"nostream": "false"}, func(*election.Tags) {}},
		{config.Tags{"nostream": "on"}, func(e *election.Tags) { e.NoStream = true }},
		{config.Tags{"noloadbalance": "false", "clonefrom": "t"}, func(e *election.Tags) { e.NoLoadBalance, e.CloneFrom = true, true }},
		{config.Tags{"nofailover": true, "failover_priority": int64(5)}, func(e *election.Tags) { e.NoFailover, e.FailoverPriority = true, 0 }},
		{config.Tags{"nosync": true}, func(e *election.Tags) { e.NoSync, e.SyncPriority = true, 0 }},
		{config.Tags{"sync_priority": int64(0)}, func(e *election.Tags) { e.NoSync, e.SyncPriority = true, 0 }},
		{config.Tags{"sync_priority": int64(4)}, func(e *election.Tags) { e.SyncPriority = 4 }},
		{config.Tags{"nostream": "off"}, func(*election.Tags) {}},
		{config.Tags{"clonefrom": []any{"x"}, "noloadbalance": map[string]any{"a": int64(1)}}, func(e *election.Tags) { e.NoLoadBalance, e.CloneFrom = true, true }},
		{config.Tags{"replicatefrom": "b"}, func(e *election.Tags) { e.ReplicateFrom = "b" }},
		{config.Tags{"replicatefrom": ""}, func(*election.Tags) {}},
		{config.Tags{"replicatefrom": false}, func(*election.Tags) {}},
		{config.Tags{"replicatefrom": int64(1)}, func(e *election.Tags) { e.ReplicateFrom = "1" }}, // a valid member name
	} {
		want := plain
		r.want(&want)
		published, err := json.Marshal(map[string]any{"conn_url": "postgres://a/postgres", "tags": r.tags.Published()})
		if err != nil {
			t.Fatal(err)
		}
		own := dcs.DecodeTags(r.tags)
		status, _ := client.ParsePeer(published)
		peer := dcs.DecodeTags(status.Tags)
		stored := dcs.DecodeMember(dcs.KV{Key: dcs.MemberKey("a"), Value: published}).Tags
		if own != want || peer != want || stored != want {
			t.Errorf("%v:\nown    %+v\npeer   %+v\nstored %+v\nwant   %+v", r.tags, own, peer, stored, want)
		}
	}
}

func TestTags_SignedOffMemberIsNoSync(t *testing.T) {
	for _, own := range []config.Tags{nil, {}, {"nosync": false, "sync_priority": 3}, {"nofailover": true}} {
		got, before := dcs.DecodeTags(own.Leaving()), dcs.DecodeTags(own)
		if !got.NoSync || got.NoFailover != before.NoFailover {
			t.Errorf("%v: signed off as %+v", own, got)
		}
		if own["nosync"] == true || own["sync_priority"] == 0 {
			t.Errorf("the tags themselves were changed: %v", own)
		}
	}
}

// All members lost their keys during a store outage. The first to reconnect probes the members that it knew.
func TestProbe_IncludesMembersWithoutKeys(t *testing.T) {
	serve := func(scope, name string) election.Member {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"state":"stopped","role":"demoted","patroni":{"version":"4.1.4","scope":"`+scope+`","name":"`+name+`"},
				"pgha":{"version":"1","eligible_soon":{"timeline":3,"location":200}}}`)
		}))
		t.Cleanup(srv.Close)
		return election.Member{Name: name, APIURL: srv.URL + "/patroni"}
	}
	p, _ := newPeers(t)
	facts := &member.Facts{Self: election.Self{Name: "a"}}
	foreign := serve("other", "d")
	facts.Known.LastMembers = []election.Member{serve("main", "b"), foreign, {Name: "a", APIURL: "http://a"}}
	c := serve("main", "c")
	facts.Known.Cluster.Failsafe = []election.FailsafeMember{{Name: "c", APIURL: c.APIURL}, {Name: "b", APIURL: "http://elsewhere"}}
	received := election.Probes{Responses: p.Probe(t.Context(), facts.OtherMembers())}
	want := election.PendingCandidate{Expected: true, Timeline: 3, LSN: 200}
	for name, want := range map[string]election.PendingCandidate{"b": want, "c": want, "d": {}, "a": {}} {
		if p, _ := received.Response(name); p.Responded || p.Pending != want {
			t.Errorf("%s: got %+v, want %+v", name, p, want)
		}
	}
}
