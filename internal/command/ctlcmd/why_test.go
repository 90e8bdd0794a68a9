package ctlcmd

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api"
)

func TestPrintTasks_GroupsByScope(t *testing.T) {
	var out strings.Builder
	printTasks(&out, []api.Task{
		{Name: "rotate logs", Scope: "always", AgeMS: 2000},
		{Name: "balance etcd", Scope: "on the leader"},
		{Name: "save events", Scope: "always", AgeMS: 3000, Failure: "disk full"},
		{Name: "without a scope", AgeMS: 1000},
	})
	want := `  tasks: always
    rotate logs (2s ago), save events (3s ago, failed: disk full)
  tasks: on the leader
    balance etcd
  tasks
    without a scope (1s ago)
`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
}
