package audit

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/feature"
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
		if res, err := (Store{store, func(err error) { t.Error(err) }}).Apply(ctx, txn); err != nil || !res.Done {
			t.Fatal(res, err)
		}
		s, _ := store.Load(ctx)
		current, _ = s.Get(dcs.KeyConfig)
		return s
	}
	write("", 1)
	before := current
	if got := authorOf(before, write("alice", 2)).Who(); got != "account alice" {
		t.Errorf("a write of alice: got %s", got)
	}
	before = current
	if got := authorOf(before, write("", 3)).Who(); got != "unknown" {
		t.Errorf("a later write of another program: got %s", got)
	}
	if got := authorOf(before, write("bob", 4)).Who(); got != "unknown" {
		t.Errorf("that write together with one of bob: got %s", got)
	}
}

func TestRecord_KeepsTheNewestWithinTheLimits(t *testing.T) {
	store := newStore()
	for _, detail := range []string{"", strings.Repeat("<", 5000)} {
		for i := range maxEntries + 1 {
			if err := Record(t.Context(), store, fmt.Sprint(i), detail); err != nil {
				t.Fatal(err)
			}
		}
		s, _ := store.Load(t.Context())
		kv, _ := s.Get(string(Key))
		all := Entries(s)
		if len(all) > maxEntries || len(kv.Value) > maxBytes || all[len(all)-1].Action != fmt.Sprint(maxEntries) {
			t.Errorf("got %d records in %d bytes, the last being %s", len(all), len(kv.Value), all[len(all)-1].Action)
		}
	}
}

// The services of this trail do not run, as if the store hung.
func TestTrail_NeverBlocks(t *testing.T) {
	trail := newTrail(zap.NewNop())
	for i := range int64(2 * queueLength) {
		trail.Observe(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeyConfig, ModRevision: i}}})
		trail.record(newEntry(account.Actor{}, "", ""))
	}
	if len(trail.snapshots) != queueLength || len(trail.unsaved) != queueLength {
		t.Errorf("the queues have %d and %d elements", len(trail.snapshots), len(trail.unsaved))
	}
}

type ledMember struct{ feature.Member }

func (ledMember) State() feature.State { return feature.State{Leader: "a"} }

func TestTrail_WritesWaitingRecordsTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, trail := newStore(), newTrail(zap.NewNop())
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = trail.save(ctx, feature.Env{Store: store, Member: ledMember{}}) }()
		const records, duration = 500, 10 * time.Second
		for i := range records {
			trail.record(newEntry(account.Actor{}, fmt.Sprint(i), ""))
			<-time.After(duration / records)
		}
		<-time.After(2 * saveInterval)
		s, _ := store.Load(ctx)
		if all := Entries(s); s.Revision > 10 || len(all) != maxEntries || all[len(all)-1].Action != fmt.Sprint(records-1) {
			t.Errorf("got %d records at revision %d", len(all), s.Revision)
		}
	})
}
