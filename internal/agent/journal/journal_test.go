package journal

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestJournal_RecordsOnlyChanges(t *testing.T) {
	var j Journal
	steady := election.Plan{
		Rule: "leader.steady", Reason: "leads", Actions: []election.Action{election.WriteStatus{Optime: 1}},
	}
	if !j.Add(&election.View{}, steady) {
		t.Error("first decision was not recorded")
	}
	steady.Actions = nil
	if j.Add(&election.View{}, steady) {
		t.Error("same rule without a new job was recorded again")
	}
	if !j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Actions: []election.Action{election.Promote{}}}) {
		t.Error("decision with a new job was not recorded")
	}
	if list, _, loop := j.View(); len(list) != 2 || loop.Count != 3 {
		t.Errorf("got %d entries, want 2: %+v", len(list), list)
	}
}

// An event is recorded without replacing the current decision.
func TestJournal_EventKeepsCurrentDecision(t *testing.T) {
	var j Journal
	j.Event("clock.set", "before the first decision")
	j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Reason: "leads"})
	j.Event("clock.set", "the clock was set")
	if j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Reason: "still the leader"}) {
		t.Error("same decision was recorded again after an event")
	}
	j.Result("done")
	list, last, _ := j.View()
	if len(list) != 3 || last.Reason != "still the leader" {
		t.Fatalf("got %+v, last %+v", list, last)
	}
	if d := list[2]; d.Rule != "leader.steady" || d.Reason != "still the leader" || d.Result != "done" {
		t.Errorf("unexpected current decision %+v", d)
	}
	if e := list[1]; e.Rule != "clock.set" || e.Reason != "the clock was set" || e.Result != "" {
		t.Errorf("unexpected event %+v", e)
	}
}

// Repeated events under one decision must not grow the journal without limit.
func TestJournal_DropsOldestEntries(t *testing.T) {
	var j Journal
	j.Add(&election.View{}, election.Plan{Rule: "leader.steady"})
	for range 2 * journalSize {
		j.Event("callback.failed", "again")
	}
	if list, _, _ := j.View(); len(list) != journalSize || list[journalSize-1].Rule != "leader.steady" {
		t.Errorf("got %d entries ending with %+v, want journalSize entries ending with the decision", len(list),
			list[len(list)-1])
	}
}
