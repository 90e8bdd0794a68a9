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
	s, _ := underPatroni(t, cluster.Options{})
	theirs, ours := patroni(t, "patronictl"), s.Options.Ctl
	s.settle()
	s.runBy(s.Member("c"), s.Options.Agent)
	buffers := 32
	for _, leader := range []*cluster.Member{s.Member("a"), s.Member("c")} {
		s.chapter(leader.Name+" is the leader", func(s *story) {
			if s.settle() != leader {
				s.switchTo(leader)
			}
			s.settle()
			s.listed(theirs, ours, false)
			for _, tools := range [][2]string{{theirs, ours}, {ours, theirs}} {
				buffers++
				s.say(tools[0], "pause", "--wait")
				s.listed(theirs, ours, false)
				s.say(tools[1], "resume", "--wait")
				s.say(tools[0], "edit-config", "--force", "-p", fmt.Sprintf("work_mem=%dMB", buffers))
				for _, m := range s.Members {
					s.shows(m, "work_mem", fmt.Sprintf("%dMB", buffers))
				}
				s.say(tools[1], "edit-config", "--force", "-p", fmt.Sprintf("shared_buffers=%dMB", buffers))
				s.listed(theirs, ours, true)
				s.say(tools[0], "restart", s.Options.Scope, "--force", "--pending")
				s.settle()
				s.listed(theirs, ours, false)
			}
		})
	}
	s.chapter("every agent is restarted", func(s *story) {
		for _, m := range s.Members {
			s.runBy(m, m.Source())
			s.listed(theirs, ours, false)
		}
	})
}

// runTool runs patronictl or pghactl and returns its output. An error fails the test.
func (s *story) say(tool string, args ...string) string {
	s.Helper()
	out, err := s.Cluster.Run(tool, append([]string{"-c", s.CtlConfig()}, args...)...)
	if err != nil {
		s.Fatalf("%s %s: %v\n%s", tool, args, err, out)
	}
	return out
}

// waitSameList waits until both tools list the same members, and a restart is pending on all members or on none. For an
// old patronictl, only the columns that it has are compared.
func (s *story) listed(theirs, ours string, pending bool) {
	s.Helper()
	rows := func(tool string) (all []map[string]any) {
		out := s.say(tool, "list", "--format", "json")
		if err := json.Unmarshal([]byte(out[strings.Index(out, "["):]), &all); err != nil {
			s.Fatalf("%s list: %v: %s", tool, err, out)
		}
		return all
	}
	whole := knowsQuorum(s.T)
	s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprintf("both tools to list the same members with pending restart %t", pending), func(context.Context) (bool, string) {
		a, b := rows(theirs), rows(ours)
		same := len(a) == len(b)
		for i := range min(len(a), len(b)) {
			same = same && (!whole || reflect.DeepEqual(a[i], b[i])) && (a[i]["Pending restart"] == "*") == pending
			for _, column := range []string{"Member", "Host", "Role", "TL", "Pending restart"} {
				same = same && reflect.DeepEqual(a[i][column], b[i][column])
			}
		}
		return same, fmt.Sprintf("patronictl %v\npghactl    %v", a, b)
	}))
}
