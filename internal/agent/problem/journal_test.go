package problem

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestTheJournalTellsNewsOnce(t *testing.T) {
	var j Journal
	steady := election.Plan{Rule: "leader.steady", Reason: "leads", Actions: []election.Action{election.WriteStatus{Optime: 1}}}
	if !j.Add(&election.View{}, steady) {
		t.Error("the first decision is news")
	}
	steady.Actions = nil
	if j.Add(&election.View{}, steady) {
		t.Error("the same rule without a new job is no news")
	}
	if !j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Actions: []election.Action{election.Promote{}}}) {
		t.Error("a new job is news")
	}
	if list, _, loop := j.View(); len(list) != 2 || loop.Count != 3 {
		t.Errorf("got %d entries, want 2: %+v", len(list), list)
	}
}

// What merely happened stands in the journal without ending the decision in force.
func TestAnEventIsNoDecision(t *testing.T) {
	var j Journal
	j.Event("clock.set", "before anything was decided")
	j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Reason: "leads"})
	j.Event("clock.set", "the clock was set")
	if j.Add(&election.View{}, election.Plan{Rule: "leader.steady", Reason: "leads on"}) {
		t.Error("the same decision is news again")
	}
	j.Result("done")
	list, last, _ := j.View()
	if len(list) != 3 || last.Reason != "leads on" {
		t.Fatalf("got %+v, last %+v", list, last)
	}
	if d := list[2]; d.Rule != "leader.steady" || d.Reason != "leads on" || d.Result != "done" {
		t.Errorf("the decision in force is %+v", d)
	}
	if e := list[1]; e.Rule != "clock.set" || e.Reason != "the clock was set" || e.Result != "" {
		t.Errorf("the event is %+v", e)
	}
}

// What happens again and again under one decision must not fill the memory.
func TestTheJournalForgets(t *testing.T) {
	var j Journal
	j.Add(&election.View{}, election.Plan{Rule: "leader.steady"})
	for range 2 * journalSize {
		j.Event("callback.failed", "again")
	}
	if list, _, _ := j.View(); len(list) != journalSize || list[journalSize-1].Rule != "leader.steady" {
		t.Errorf("%d entries, the last is %+v", len(list), list[len(list)-1])
	}
}
