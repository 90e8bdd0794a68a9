package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

func newStore() *memory.Store { return memory.NewServer(func() time.Duration { return 0 }).Store("/c") }

func TestDifference_HasNoSecrets(t *testing.T) {
	for _, after := range []string{
		`{"a":{"password":"hunter2"}}`, `{"env":{"AWS_SECRET_ACCESS_KEY":"hunter2"}}`, `{"repo1-s3-key":"hunter2"}`,
		`{"a":"PGPASSWORD=hunter2 psql"}`, `{"a":["host all all all ldap ldapbindpasswd=hunter2"]}`,
		`{"a":"s3://user:hunter2@host/x"}`, `{"a":"https://host/x?signature=hunter2"}`, `{"a":"x --password hunter2"}`,
		`{"a":"x --repo1-cipher-pass=hunter2"}`, `hunter2`,
	} {
		if got := difference([]byte(`{}`), []byte(after)); got == "" || strings.Contains(got, "hunter2") {
			t.Errorf("%s: got %q", after, got)
		}
	}
	got := difference([]byte(`{"ttl":30,"a":{"b":"x"},"same":1}`), []byte(`{"ttl":20,"c":["y\nz"],"same":1}`))
	if want := "a.b: x -> (not set)\nc[0]: (not set) -> y\\nz\nttl: 30 -> 20"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAuthorOf_OnlyForTheAttributedWrite(t *testing.T) {
	store := newStore()
	var current dcs.KV
	write := func(user string, ttl int) dcs.Snapshot {
		ctx := t.Context()
		if user != "" {
			ctx = account.WithActor(ctx, account.Actor{Account: user})
		}
		txn := dcs.ReplaceConfig(current.ModRevision, fmt.Appendf(nil, `{"ttl":%d}`, ttl))
		if res, err := (AuditedStore{store, func(err error) { t.Error(err) }}).Apply(ctx, txn); err != nil || !res.Done {
			t.Fatal(res, err)
		}
		s, _ := store.Load(ctx)
		current, _ = s.Get(dcs.KeyConfig)
		return s
	}
	write("", 1)
	before := current
	if got := authorOf(before, write("alice", 2)).Who(); got != "alice" {
		t.Errorf("a write of alice: got %s", got)
	}
	before = current
	if got := authorOf(before, write("", 3)).Who(); got != "an unknown client" {
		t.Errorf("a later write of another program: got %s", got)
	}
	if got := authorOf(before, write("bob", 4)).Who(); got != "an unknown client" {
		t.Errorf("that write together with one of bob: got %s", got)
	}
}

func TestRecord_KeepsTheNewestWithinTheLimits(t *testing.T) {
	store := newStore()
	for _, detail := range []string{"", strings.Repeat("<", 5000)} {
		for i := range queueLength + 1 {
			if err := Record(t.Context(), store, fmt.Sprint(i), detail); err != nil {
				t.Fatal(err)
			}
		}
		s, _ := store.Load(t.Context())
		kv, _ := s.Get(string(Key))
		all := Decode(s).Changes
		if len(kv.Value) > 25<<10 || all[len(all)-1].Action != fmt.Sprint(queueLength) {
			t.Errorf("got %d records in %d bytes, the last being %s", len(all), len(kv.Value), all[len(all)-1].Action)
		}
	}
}

// The services of this trail do not run, as if the store hung.
func TestTrail_NeverBlocks(t *testing.T) {
	trail := newTrail(newWriter(nil), zap.NewNop())
	for i := range int64(2 * queueLength) {
		trail.observe(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, ModRevision: i}}})
		trail.recordRequest(api.Change{Action: "restart a", Actor: account.Actor{Account: "alice"}})
	}
	if len(trail.snapshots) != queueLength || len(trail.pending.Changes) >= 2*queueLength {
		t.Errorf("the queues have %d and %d elements", len(trail.snapshots), len(trail.pending.Changes))
	}
}

func TestAuditRecord_ReadsLikeASentence(t *testing.T) {
	written := func(txn dcs.Txn) (c api.Change) {
		c.Action, c.Detail = describe(txn)
		return c
	}
	restore := election.Restore{ID: 1, Member: "b", Phase: election.RestoreReady, Accept: true}
	for want, c := range map[string]api.Change{
		"switched over from a to b":                   {Action: "switch over from a to b", Outcome: api.OutcomeDone},
		"applied a declaration":                       {Action: "apply a declaration"},
		"tried to restart a, and was refused":         {Action: "restart a", Outcome: api.OutcomeInProgress},
		"tried to restart a, which failed":            {Action: "restart a", Outcome: api.OutcomeFailed},
		"canceled the pending switchover or failover": written(dcs.ClearFailover(1)),
		"requested a failover to b":                   written(dcs.ReplaceFailover(1, election.FailoverRequest{Candidate: "b"})),
		"allowed commits without a standby":           written(dcs.WaiveStrict(election.Cluster{Sync: election.SyncState{Leader: "a"}})),
		"accepted the restore on b":                   written(dcs.WriteRestore(restore)),
		"paused automatic failover":                   configRecord(account.Actor{}, nil, dcs.KV{Value: []byte(`{"pause":true}`)}).Change,
	} {
		c.Account = "alice"
		if got := newAuditRecord(c).event().Summary; got != "alice "+want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAuditRecord_ClaimDoesNotHideTheCredential(t *testing.T) {
	actor := account.Actor{ClaimedUser: "alice", Credential: "client certificate mallory"}
	e := newAuditRecord(api.Change{Actor: actor, Action: "restart a"}).event()
	if text := fmt.Sprint(e.Summary, e.Notes); !strings.Contains(text, actor.Credential) {
		t.Errorf("got %q", text)
	}
}
