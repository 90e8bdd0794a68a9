//go:build integration && interop

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestPatroni_CLIsAgreeOnMixedCluster checks that patronictl and pghactl show the same cluster state, regardless of
// which member is the leader and which tool made the last change.
func TestPatroni_CLIsAgreeOnMixedCluster(t *testing.T) {
	s, _ := newPatroniScenario(t, cluster.Options{})
	patronictl, pghactl := patroni(t, "patronictl"), s.Options.Ctl
	s.waitStable()
	s.restartUnder(s.Member("c"), s.Options.Agent)
	buffers := 32
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.step(leader.Name+" is the leader", func(s *scenario) {
			if s.waitStable() != leader {
				s.switchTo(leader)
			}
			s.waitStable()
			s.waitSameList(patronictl, pghactl, false)
			for _, tools := range [][2]string{{patronictl, pghactl}, {pghactl, patronictl}} {
				buffers++
				s.runTool(tools[0], "pause", "--wait")
				s.waitSameList(patronictl, pghactl, false)
				s.runTool(tools[1], "resume", "--wait")
				s.runTool(tools[0], "edit-config", "--force", "-p", fmt.Sprintf("work_mem=%dMB", buffers))
				for _, m := range s.Members {
					s.waitSetting(m, "work_mem", fmt.Sprintf("%dMB", buffers))
				}
				s.runTool(tools[1], "edit-config", "--force", "-p", fmt.Sprintf("shared_buffers=%dMB", buffers))
				s.waitSameList(patronictl, pghactl, true)
				s.runTool(tools[0], "restart", s.Options.Scope, "--force", "--pending")
				s.waitStable()
				s.waitSameList(patronictl, pghactl, false)
			}
		})
	}
	s.step("every agent is restarted", func(s *scenario) {
		for _, m := range s.Members {
			s.restartUnder(m, m.Source())
			s.waitSameList(patronictl, pghactl, false)
		}
	})
}

// runTool runs patronictl or pghactl and returns its output. An error fails the test.
func (s *scenario) runTool(tool string, args ...string) string {
	s.Helper()
	out, err := s.Cluster.Run(tool, append([]string{"-c", s.CtlConfig()}, args...)...)
	if err != nil {
		s.Fatalf("%s %s: %v\n%s", tool, args, err, out)
	}
	return out
}

// waitSameList waits until both tools list the same members, and a restart is pending on all members or on none. For an
// old patronictl, only the columns that it has are compared.
func (s *scenario) waitSameList(patronictl, pghactl string, pending bool) {
	s.Helper()
	rows := func(tool string) (all []map[string]any) {
		out := s.runTool(tool, "list", "--format", "json")
		if err := json.Unmarshal([]byte(out[strings.Index(out, "["):]), &all); err != nil {
			s.Fatalf("%s list: %v: %s", tool, err, out)
		}
		return all
	}
	allColumns := supportsQuorum(s.T)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("both tools to list the same members with pending restart %t",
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
