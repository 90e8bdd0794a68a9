package agent

import (
	"context"
	"encoding/json"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// The leader applies the declared settings once, and only when all members declare the same settings.
func TestDeclared_AppliedOnceWhenMembersAgree(t *testing.T) {
	set := &server.Settings{Config: new(config.Config)}
	set.Config.Pgha.DeclaredID, set.Config.Pgha.Declared = "one", map[string]any{"ttl": 25}
	var stored []byte
	snapshot := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{"ttl":30}`), ModRevision: 5}}}
	d := &declared{
		Tracker: agenttest.Tracker(), settings: func() *server.Settings { return set },
		snapshot: func() dcs.Snapshot { return snapshot },
		store: func(_ context.Context, _, next []byte, _ dcs.Txn) api.Reply {
			stored = next
			return api.ConfigDocument(next)
		},
	}
	v := &election.View{Self: election.Self{Name: "a"}}
	due := func(when string, want, wantProblem bool) task.Work {
		t.Helper()
		do := d.work(v)
		if (do != nil) != want || d.Has(declaredSource) != wantProblem {
			t.Errorf("%s: unexpected result: due = %t, problem reported = %t", when, do != nil, d.Has(declaredSource))
		}
		return do
	}
	v.LeaderLease = election.LeaderLease{Revision: 1, Lease: 1}
	v.Store.Cluster.Members = []election.Member{{Name: "a"}, {Name: "b"}}
	declare := func(id string) {
		key := func(name, id string) dcs.KV {
			return dcs.KV{Key: dcs.MemberKey(name), Value: dcs.EncodeMember(dcs.MemberData{
				Member: election.Member{PghaVersion: "1"}, Declared: id,
			})}
		}
		snapshot.KVs = append(snapshot.KVs[:1:1], key("a", "not yet published"), key("b", id))
	}
	declare("another")
	due("declarations differ", false, true)
	snapshot.KVs = append(snapshot.KVs, dcs.KV{Key: string(cluster.ExpectedMembers), Value: []byte(`["a"]`)})
	due("only a removed member differs", true, true)
	declare("one")
	do := due("declarations match", true, true)
	if do == nil {
		return
	}
	if err := do(t.Context()); err != nil {
		t.Fatal(err)
	}
	if d, _, err := config.ParseDynamic(json.RawMessage(stored)); err != nil || d.TTL.Seconds() != 25 {
		t.Errorf("got stored configuration %s (error %v), want ttl 25", stored, err)
	}
	snapshot.KVs[0].Value, snapshot.KVs[0].ModRevision = stored, 6
	due("already applied", false, false)
	snapshot.KVs[0].Value = []byte(`{"ttl":40}`)
	due("a restored store has reached the same revision with another value", true, false)
}

func TestDeclared_StrictModeWaitsForFirstStandby(t *testing.T) {
	set := &server.Settings{Config: new(config.Config)}
	set.Config.Pgha.DeclaredID = "three members"
	set.Config.Pgha.Declared = map[string]any{"synchronous_mode": "quorum", "synchronous_mode_strict": true}
	snapshot := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(`{}`), ModRevision: 5}}}
	d := &declared{
		Tracker: agenttest.Tracker(), settings: func() *server.Settings { return set },
		snapshot: func() dcs.Snapshot { return snapshot },
		store: func(_ context.Context, _, next []byte, _ dcs.Txn) api.Reply {
			snapshot.KVs[0].Value = next
			return api.ConfigDocument(next)
		},
	}
	for i, step := range []struct {
		standbys    []string
		due, strict bool
	}{{nil, true, false}, {nil, false, false}, {[]string{"b"}, true, true}, {nil, false, true}} {
		v := new(election.View)
		v.Store.Cluster.Sync.Standbys = step.standbys
		do := d.work(v)
		if (do != nil) != step.due || do != nil && do(t.Context()) != nil {
			t.Fatalf("step %d: due = %t, want a successful write: %t", i, do != nil, step.due)
		}
		got, _, err := config.ParseDynamic(snapshot.KVs[0].Value)
		if err != nil || got.SynchronousMode != config.SyncQuorum || got.SynchronousModeStrict != step.strict {
			t.Errorf("step %d: got %s (error %v), want quorum and strict = %t", i, got.Raw, err, step.strict)
		}
	}
}

func TestDeclared_InvalidValueReplacesNoValidOne(t *testing.T) {
	for _, tt := range []struct {
		stored   string
		declared map[string]any
		applied  bool
	}{
		{`{"synchronous_node_count": 2}`, map[string]any{"synchronous_node_count": "two"}, false},
		{`{"failsafe_mode": true}`, map[string]any{"failsafe_mode": "ture"}, false},
		{`{"synchronous_node_count": "two"}`, map[string]any{"synchronous_node_count": "two", "ttl": 40}, true},
		{`{}`, map[string]any{"setting_of_a_later_version": 1}, true},
	} {
		set := &server.Settings{Config: new(config.Config)}
		set.Config.Pgha.DeclaredID = "id"
		set.Config.Pgha.Declared = tt.declared
		snapshot := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, Value: []byte(tt.stored), ModRevision: 5}}}
		d := &declared{
			Tracker: agenttest.Tracker(), settings: func() *server.Settings { return set },
			snapshot: func() dcs.Snapshot { return snapshot },
		}
		if due := d.work(new(election.View)) != nil; due != tt.applied {
			t.Errorf("%v over %s: applied = %t", tt.declared, tt.stored, due)
		}
	}
}

func TestBecomesStrict_NotByPromotionOfStandbyCluster(t *testing.T) {
	const strict = `"synchronous_mode": "quorum", "synchronous_mode_strict": true`
	standby, primary := []byte(`{"standby_cluster": {"host": "remote"}, `+strict+`}`), []byte(`{`+strict+`}`)
	if becomesStrict(standby, primary) || becomesStrict([]byte(`{}`), standby) {
		t.Error("strict mode is deferred for a standby cluster")
	}
}

func TestDeclared_OnlyLeaderAppliesAndReports(t *testing.T) {
	a := newIdleAgent(t, Options{})
	u := a.tasks.Tasks[slices.IndexFunc(a.tasks.Tasks,
		func(u *task.Task) bool { return u.Name == "apply declared settings" })]
	for _, v := range []*election.View{{LeaderLease: election.LeaderLease{Revision: 1, Lease: 1}}, {}} {
		a.declared.report(problem.New(problem.DeclaredConfigNotApplied, "the files differ"))
		a.Expire(v)
		if isLeader := v.LeaderLease.Held(); u.While.Active(v) != isLeader || a.Has(declaredSource) != isLeader {
			t.Errorf("leader = %t, task active = %t, problem reported = %t; want all equal", isLeader,
				u.While.Active(v), a.Has(declaredSource))
		}
	}
}
