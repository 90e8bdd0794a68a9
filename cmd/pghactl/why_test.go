package main

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/restapi"
)

func TestWhatAnAgentLooksAfterIsSortedByWhenItDoes(t *testing.T) {
	var out strings.Builder
	printTasks(&out, []restapi.UpkeepStatus{
		{Name: "rotate the log", Scope: "always", AgeMS: 2000},
		{Name: "move etcd", Scope: "while this member leads"},
		{Name: "keep notes", Scope: "always", AgeMS: 3000, Failure: "disk full"},
		{Name: "by an older agent", AgeMS: 1000},
	})
	want := `  tasks: always
    rotate the log (2s ago), keep notes (3s ago, failed: disk full)
  tasks: while this member leads
    move etcd
  tasks
    by an older agent (1s ago)
`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
}
