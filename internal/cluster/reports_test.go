package cluster

import (
	"reflect"
	"testing"

	"github.com/pgha/pgha/internal/restapi"
)

func TestWhatMembersReportJoinsTheProblems(t *testing.T) {
	decided := []Decision{{Rule: "last", Reason: "no space"}, {Rule: "earlier"}}
	of := func(member, what string, d *Decision) Problem {
		return Problem{Severity: SeverityWarning, Member: member, What: what, Decision: d}
	}
	notice, down := Problem{Severity: SeverityNotice, Member: "b", What: "restart pending"}, of("b", "is down", nil)
	finds := func(problems ...string) *restapi.CurrentRule { return &restapi.CurrentRule{Problems: problems} }
	for _, r := range []struct {
		name, leader string
		report       Report
		before, want []Problem
	}{
		{"all is well", "a", Report{Decisions: decided}, nil, nil},
		{
			"the first problem gets the last decision", "a",
			Report{Decisions: decided},
			[]Problem{notice, down, down},
			[]Problem{notice, of("b", "is down", &decided[0]), down},
		},
		{"the agent is silent", "a", Report{Error: "timeout"}, []Problem{down}, []Problem{of("b", "is down; its agent does not answer: timeout", nil)}},
		{"nobody leads", "", Report{Decisions: decided}, nil, []Problem{of("b", "does not take over", &decided[0])}},
		{"nobody leads, and it has decided nothing", "", Report{}, nil, nil},
		{
			"nothing is said twice", "",
			Report{Decisions: decided, Now: finds("down", "no space", "no etcd", "slow")},
			[]Problem{down, of("", "no etcd", nil), of("c", "slow", nil)},
			[]Problem{of("b", "is down", &decided[0]), of("", "no etcd", nil), of("c", "slow", nil), of("b", "slow", nil)},
		},
	} {
		v := View{Leader: r.leader, Problems: r.before}
		r.report.Member = "b"
		if v.AddReports([]Report{r.report}); !reflect.DeepEqual(v.Problems, r.want) {
			t.Errorf("%s:\ngot  %+v\nwant %+v", r.name, v.Problems, r.want)
		}
	}
}

func TestAMemberThatTakesNoWritesIsShownSo(t *testing.T) {
	v := ViewOf(ledByA(), "")
	v.AddReports([]Report{{Member: "a", Now: &restapi.CurrentRule{NoWrites: true}}})
	if a, b := v.Members[0].State, v.Members[1].State; a != "takes no writes" || b != "running" {
		t.Errorf("got %q and %q", a, b)
	}
}
