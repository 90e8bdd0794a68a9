//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestCallbacks_RunInOrder checks that callbacks run on both the old and the new primary, in order and to completion.
// Scripts that move a virtual IP address depend on this (rows H-211 to H-213).
func TestCallbacks_RunInOrder(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "pgha-callbacks-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	script := filepath.Join(dir, "callback")
	text := "#!/bin/sh\necho \"$2 $3 $4\" >> \"$0.$1\"\nsleep 0.3\necho done >> \"$0.$1\"\n"
	if err := pgtest.WriteProgram(script, []byte(text)); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	s := newScenario(t, cluster.Options{Config: func(name string, config map[string]any) {
		command := script + " " + name
		config["postgresql"].(map[string]any)["callbacks"] = map[string]any{
			"on_start": command, "on_stop": command, "on_restart": command, "on_role_change": command,
		}
	}})
	expect := func(m *cluster.Member, want ...string) {
		s.Helper()
		all := strings.Join(want, " it\ndone\n") + " it\ndone\n"
		s.must(s.WaitFor(s.ctx, shortTimeout, "the expected callbacks on "+m.Name, func(context.Context) (bool, string) {
			got, err := os.ReadFile(script + "." + m.Name)
			return err == nil && string(got) == all, string(got)
		}))
	}
	reset := func(m *cluster.Member) {
		s.Helper()
		s.must(s.WaitFor(s.ctx, shortTimeout, "a callback to finish on "+m.Name, func(context.Context) (bool, string) {
			got, err := os.ReadFile(script + "." + m.Name)
			return strings.HasSuffix(string(got), "done\n"), fmt.Sprint(string(got), err)
		}))
		s.must(os.Remove(script + "." + m.Name))
	}
	s.step("first start, PostgreSQL restart and agent restart", func(s *scenario) {
		primary := s.waitStable()
		replica := s.Others(primary)[0]
		expect(primary, "on_start primary")
		expect(replica, "on_start replica")
		reset(replica)
		s.requestRestart(replica, "POST", nil, 200)
		expect(replica, "on_restart replica")
		reset(primary)
		s.must(primary.Kill9(s.ctx, cluster.Agent))
		s.must(primary.Start())
		expect(primary, "on_start primary")
	})
	s.step("switchover", func(s *scenario) {
		old := s.waitStable()
		candidate := s.Others(old)[0]
		reset(old)
		reset(candidate)
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, 200, candidate.Name)
		s.waitStable()
		expect(old, "on_stop primary", "on_role_change replica")
		expect(candidate, "on_role_change primary")
	})
	s.step("clean agent shutdown", func(s *scenario) {
		primary := s.waitStable()
		s.must(os.Remove(script + "." + primary.Name))
		s.must(primary.Stop(s.ctx))
		expect(primary, "on_stop primary")
	})
}
