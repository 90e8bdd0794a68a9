//go:build integration && interop

package interop

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPatroni_CLIsAgreeOnMixedCluster checks that patronictl and pghactl show the same cluster state, regardless of
// which member is the leader and which tool made the last change.
func TestPatroni_CLIsAgreeOnMixedCluster(t *testing.T) {
	s, _ := newPatroniScenario(t, cluster.Options{})
	patronictl, pghactl := patroni(t, "patronictl"), s.Options.Ctl
	s.WaitStable()
	restartUnder(s, s.Member("c"), s.Options.Agent)
	buffers := 32
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.Step(leader.Name+" is the leader", func(s *harness.Scenario) {
			if s.WaitStable() != leader {
				s.SwitchTo(leader)
			}
			s.WaitStable()
			waitSameList(s, patronictl, pghactl, false)
			for _, tools := range [][2]string{{patronictl, pghactl}, {pghactl, patronictl}} {
				buffers++
				runTool(s, tools[0], "pause", "--wait")
				waitSameList(s, patronictl, pghactl, false)
				runTool(s, tools[1], "resume", "--wait")
				runTool(s, tools[0], "edit-config", "--force", "-p", fmt.Sprintf("work_mem=%dMB", buffers))
				for _, m := range s.Members {
					s.WaitSetting(m, "work_mem", fmt.Sprintf("%dMB", buffers))
				}
				runTool(s, tools[1], "edit-config", "--force", "-p", fmt.Sprintf("shared_buffers=%dMB", buffers))
				waitSameList(s, patronictl, pghactl, true)
				runTool(s, tools[0], "restart", s.Options.Scope, "--force", "--pending")
				s.WaitStable()
				waitSameList(s, patronictl, pghactl, false)
			}
		})
	}
	s.Step("every agent is restarted", func(s *harness.Scenario) {
		for _, m := range s.Members {
			restartUnder(s, m, m.Source())
			waitSameList(s, patronictl, pghactl, false)
		}
	})
}

// runTool runs patronictl or pghactl and returns its output. An error fails the test.
func runTool(s *harness.Scenario, tool string, args ...string) string {
	s.Helper()
	out, err := s.Cluster.Run(tool, append([]string{"-c", s.CtlConfig()}, args...)...)
	if err != nil {
		s.Fatalf("%s %s: %v\n%s", tool, args, err, out)
	}
	return out
}

// waitSameList waits until both tools list the same members, and a restart is pending on all members or on none. For an
// old patronictl, only the columns that it has are compared.
func waitSameList(s *harness.Scenario, patronictl, pghactl string, pending bool) {
	s.Helper()
	rows := func(tool string) (all []map[string]any) {
		out := runTool(s, tool, "list", "--format", "json")
		if err := json.Unmarshal([]byte(out[strings.Index(out, "["):]), &all); err != nil {
			s.Fatalf("%s list: %v: %s", tool, err, out)
		}
		return all
	}
	allColumns := supportsQuorum(s.T)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, fmt.Sprintf("both tools to list the same members with pending restart %t",
		pending), func(context.Context) (bool, string) {
		a, b := rows(patronictl), rows(pghactl)
		same := len(a) == len(b)
		for i := range min(len(a), len(b)) {
			same = same && (!allColumns || reflect.DeepEqual(a[i], b[i])) && (a[i]["Pending restart"] == "*") == pending
			for _, column := range []string{"Member", "Host", "Role", "TL", "Pending restart"} {
				same = same && reflect.DeepEqual(a[i][column], b[i][column])
			}
		}
		return same, fmt.Sprintf("patronictl %v\npghactl    %v", a, b)
	}))
}
