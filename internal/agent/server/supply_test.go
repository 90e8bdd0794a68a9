package server

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestSupplier_TakesTurns(t *testing.T) {
	v := &election.View{Now: time.Hour}
	v.Self.Name, v.Store.Cluster.Members = "a", []election.Member{{Name: "a"}, {Name: "b"}}
	for holder, want := range map[string]bool{"": true, "a": true, "b": false, "departed": true} {
		if turn := (supplyTurn{holder, 1}); new(supplier).take(&turn, v) != want || want && turn != (supplyTurn{"a", 2}) {
			t.Errorf("held by %q: got %+v", holder, turn)
		}
	}
	var p supplier
	p.take(&supplyTurn{"b", 1}, v)
	v.Now += 2 * (archiveTimeout + supplyPause)
	if p.take(&supplyTurn{"b", 2}, v) {
		t.Error("took a turn that has just begun")
	}
	v.Now += archiveTimeout + supplyPause
	if !p.take(&supplyTurn{"b", 2}, v) {
		t.Error("the turn of a dead agent never ends")
	}
}

func TestSupplier_SkipsOnlyWhileLeaderArchives(t *testing.T) {
	var p supplier
	for range 10 {
		p.record(true, 100, 0)
	}
	if p.skips(100) || p.skips(200) {
		t.Error("skips after an outage of the archive")
	}
	p.record(true, 200, 0)
	if p.skips(200) || !p.skips(300) {
		t.Error("must skip once the leader has archived before and after a failure")
	}
}
