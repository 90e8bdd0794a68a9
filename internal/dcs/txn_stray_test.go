package dcs_test

import (
	"testing"

	"github.com/pgha/pgha/internal/dcs"
)

// Only a leader key without a lease is deleted, and only at the observed revision.
func TestDropStrayLeader(t *testing.T) {
	w := newFixture(t)
	held := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("a"), Lease: w.a}}})
	w.refused("the key has a lease", dcs.DropStrayLeader(held))
	first := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("b")}}})
	second := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("b")}}})
	w.refused("the key was rewritten", dcs.DropStrayLeader(first))
	w.done(dcs.DropStrayLeader(second))
	if got := w.value(dcs.KeyLeader); got != "(absent)" {
		t.Errorf("the key is still there: %s", got)
	}
}

// An agent that cannot start overwrites only its own member key.
func TestReplaceMember(t *testing.T) {
	w := newFixture(t)
	first := w.done(dcs.ReplaceMember("a", w.a, 0, []byte(`{"n":1}`)))
	w.refused("another agent wrote the key", dcs.ReplaceMember("a", w.b, 0, []byte(`{"n":2}`)))
	w.done(dcs.ReplaceMember("a", w.a, first, []byte(`{"n":3}`)))
	if got := w.value(dcs.MemberKey("a")); got != `{"n":3}` {
		t.Errorf("got %s", got)
	}
}
