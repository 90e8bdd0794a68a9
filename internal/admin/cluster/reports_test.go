package cluster

import (
	"reflect"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

func TestAddReports_MergesByCode(t *testing.T) {
	decided := []Decision{{Rule: "last", Reason: "no space"}, {Rule: "earlier"}}
	of := func(member string, code problem.Code, summary string, d *Decision) Problem {
		return Problem{Problem: problem.New(code, "%s", summary), Member: member, Decision: d}
	}
	info, down := of("b", problem.PendingRestart, "restart pending", nil), of("b", problem.PostgresStopped, "is down", nil)
	explained := of("b", problem.PostgresStopped, "is down", &decided[0])
	blocked, full := of("b", problem.DecisionBlocked, "no space", nil), of("b", problem.DiskFull, "down", nil)
	strict, fullOnC := of("", problem.CommitsBlocked, "no standby", nil), of("c", problem.DiskFull, "down", nil)
	reports := func(problems ...Problem) *restapi.CurrentRule {
		now := new(restapi.CurrentRule)
		for _, p := range problems {
			now.Problems = append(now.Problems, p.Problem)
		}
		return now
	}
	for _, r := range []struct {
		name, leader string
		report       Report
		before, want []Problem
	}{
		{"healthy", "a", Report{Decisions: decided}, nil, nil},
		{"first warning gets the decision", "a", Report{Decisions: decided}, []Problem{info, down, down}, []Problem{info, explained, down}},
		{
			"agent does not respond", "a",
			Report{Error: "timeout"},
			[]Problem{down},
			[]Problem{of("b", problem.PostgresStopped, "is down; its agent does not respond: timeout", nil)},
		},
		{"no leader", "", Report{Decisions: decided}, nil, []Problem{of("b", problem.NotPromoting, "is not being promoted", &decided[0])}},
		{"no leader and no decision", "", Report{}, nil, nil},
		{"decision is not shown elsewhere", "a", Report{Decisions: decided, Now: reports(blocked)}, nil, []Problem{blocked}},
		{
			"duplicates are found by code, not by text", "",
			Report{Decisions: decided, Now: reports(blocked, of("b", problem.CommitsBlocked, "other text", nil), full, full)},
			[]Problem{down, strict, fullOnC},
			[]Problem{explained, strict, fullOnC, full, full},
		},
	} {
		v := View{Leader: r.leader, Problems: r.before}
		r.report.Member = "b"
		if v.AddReports([]Report{r.report}); !reflect.DeepEqual(v.Problems, r.want) {
			t.Errorf("%s:\ngot  %#v\nwant %#v", r.name, v.Problems, r.want)
		}
	}
}

func TestProblemsOf_OnlyLeaderExportsMissingMembers(t *testing.T) {
	c := ledByA()
	c.Config.Pause, c.Failsafe = true, []election.FailsafeMember{{Name: "gone"}}
	for member, wantMissing := range map[string]int{"a": 1, "b": 0} {
		counts := map[problem.Code]int{}
		for _, p := range ProblemsOf(c, member, []problem.Problem{{Code: problem.Paused}, {Code: problem.DiskFull}}) {
			counts[p.Code]++
		}
		if counts[problem.MemberMissing] != wantMissing || counts[problem.Paused] != 1 || counts[problem.DiskFull] != 1 {
			t.Errorf("%s: got %v", member, counts)
		}
	}
}

func TestAddReports_MarksLeaderThatRejectsWrites(t *testing.T) {
	v := ViewOf(ledByA(), "")
	v.AddReports([]Report{{Member: "a", Now: &restapi.CurrentRule{NoWrites: true}}})
	if a, b := v.Members[0].State, v.Members[1].State; a != "takes no writes" || b != "running" {
		t.Errorf("got %q and %q", a, b)
	}
}
