package restore

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

// stateOf returns a cluster whose leader is a, with the given keys added or, if their value is empty, removed.
func stateOf(changes map[string]string) *cluster.State {
	keys := map[string]string{
		"leader": "a", "config": "{}",
		"members/a": memberKey("running", "primary", "", "{}"),
		"members/b": memberKey("running", "replica", "streaming", "{}"),
		"members/c": memberKey("running", "replica", "streaming", "{}"),
	}
	for key, value := range changes {
		if keys[key] = value; value == "" {
			delete(keys, key)
		}
	}
	var snapshot dcs.Snapshot
	for key, value := range keys {
		snapshot.KVs = append(snapshot.KVs, dcs.KV{Key: key, Value: []byte(value), ModRevision: 1, Lease: 1})
	}
	return cluster.Decode(snapshot, "test")
}

func memberKey(state, role, replication, tags string) string {
	return `{"state":"` + state + `","role":"` + role + `","replication_state":"` + replication + `","tags":` + tags +
		`,"pgha":{"version":"1"}}`
}

func TestChoose(t *testing.T) {
	const strict = `{"synchronous_mode":true,"synchronous_mode_strict":true}`
	const upgrading = `{"id":1,"member":"a","phase":"running","from":15,"to":16}`
	type keys = map[string]string
	for _, c := range []struct {
		name, member string
		keys         keys
		want         Choice
		refusal      string
	}{
		{name: "last standby by name", want: Choice{Member: "c", Standbys: 1}},
		{name: "named standby", member: "b", want: Choice{Member: "b", Standbys: 1}},
		{
			name: "avoids the synchronous standby", want: Choice{Member: "b", Standbys: 1},
			keys: keys{"config": strict, "sync": `{"leader":"a","sync_standby":"c"}`},
		},
		{
			name: "avoids a member that cannot lead", want: Choice{Member: "b", Standbys: 1},
			keys: keys{"members/c": memberKey("running", "replica", "streaming", `{"nofailover":true}`)},
		},
		{name: "only member", member: "a", keys: keys{"members/b": "", "members/c": ""}, want: Choice{Member: "a", InPlace: true}},
		{
			name: "standby is restarting", refusal: "only registered member",
			keys: keys{"members/b": "", "members/c": "", "status": `{"retain_slots":["a","b"]}`},
		},
		{
			name: "standby without a slot is restarting", refusal: "only registered member",
			keys: keys{"members/b": "", "members/c": "", "config": `{"postgresql":{"use_slots":false}}`},
		},
		{
			name: "primary is named while a standby is absent", member: "a", want: Choice{Member: "a", InPlace: true},
			keys: keys{"members/b": "", "members/c": "", "status": `{"retain_slots":["a","b"]}`},
		},
		{
			name: "only member without data", want: Choice{Member: "a", InPlace: true},
			keys: keys{"leader": "", "members/a": memberKey("stopped", "uninitialized", "", "{}"), "members/b": "", "members/c": ""},
		},
		{
			name: "only member is a standby", refusal: "not a running primary",
			keys: keys{"leader": "", "members/a": "", "members/c": ""},
		},
		{name: "strict mode needs another standby", keys: keys{"config": strict, "members/c": ""}, refusal: "would block"},
		{name: "leader", member: "a", refusal: "not a streaming standby"},
		{name: "unknown member", member: "x", refusal: "not registered"},
		{name: "no leader", keys: keys{"leader": ""}, refusal: "no leader"},
		{name: "upgrade", keys: keys{dcs.KeyUpgrade: upgrading}, refusal: "upgrade is in progress"},
		{
			name: "data was lost during an upgrade", want: Choice{Member: "a", InPlace: true},
			keys: keys{
				dcs.KeyUpgrade: upgrading, "leader": "", "members/b": "", "members/c": "",
				"members/a": memberKey("stopped", "uninitialized", "", "{}"),
			},
		},
		{name: "paused", keys: keys{"config": `{"pause":true}`}, refusal: "paused"},
		{name: "standby cluster", keys: keys{"config": `{"standby_cluster":{"host":"x"}}`}, refusal: "standby cluster"},
		{name: "Patroni", keys: keys{"members/b": `{"state":"running","role":"replica"}`}, refusal: "Patroni"},
	} {
		got, err := Choose(stateOf(c.keys), c.member)
		if got != c.want || (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %+v, error %v; want %+v, error %q", c.name, got, err, c.want, c.refusal)
		}
	}
}

func TestCheckIdle_WaitsForPromotionOfAcceptedMember(t *testing.T) {
	keys := map[string]string{dcs.KeyRestore: `{"id":1,"member":"a","phase":"accepted","floor":2}`}
	if err := CheckIdle(stateOf(keys)); err != nil {
		t.Errorf("after the promotion: %v", err)
	}
	keys["members/a"] = memberKey("restored", "replica", "", "{}")
	if CheckIdle(stateOf(keys)) == nil {
		t.Error("a new restore may replace one whose member is not promoted yet")
	}
}
