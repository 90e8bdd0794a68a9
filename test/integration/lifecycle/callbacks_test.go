//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestCallbacks_RunInOrder checks that callbacks run on both the old and the new primary, in order and to completion.
// Scripts that move a virtual IP address depend on this (rows H-211 to H-213).
func TestCallbacks_RunInOrder(t *testing.T) {
	harness.Long(t)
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
	s := harness.New(t, cluster.Options{Config: func(name string, config map[string]any) {
		command := script + " " + name
		config["postgresql"].(map[string]any)["callbacks"] = map[string]any{
			"on_start": command, "on_stop": command, "on_restart": command, "on_role_change": command,
		}
	}})
	expect := func(m *cluster.Member, want ...string) {
		s.Helper()
		all := strings.Join(want, " it\ndone\n") + " it\ndone\n"
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the expected callbacks on "+m.Name, func(context.Context) (bool, string) {
			got, err := os.ReadFile(script + "." + m.Name)
			return err == nil && string(got) == all, string(got)
		}))
	}
	reset := func(m *cluster.Member) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a callback to finish on "+m.Name, func(context.Context) (bool, string) {
			got, err := os.ReadFile(script + "." + m.Name)
			return strings.HasSuffix(string(got), "done\n"), fmt.Sprint(string(got), err)
		}))
		s.Must(os.Remove(script + "." + m.Name))
	}
	s.Step("first start, PostgreSQL restart and agent restart", func(s *harness.Scenario) {
		primary := s.WaitStable()
		replica := s.Others(primary)[0]
		expect(primary, "on_start primary")
		expect(replica, "on_start replica")
		reset(replica)
		s.RequestRestart(replica, "POST", nil, 200)
		expect(replica, "on_restart replica")
		reset(primary)
		s.Must(primary.Kill9(s.Ctx, cluster.Agent))
		s.Must(primary.Start())
		expect(primary, "on_start primary")
	})
	s.Step("switchover", func(s *harness.Scenario) {
		old := s.WaitStable()
		candidate := s.Others(old)[0]
		reset(old)
		reset(candidate)
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, 200, candidate.Name)
		s.WaitStable()
		expect(old, "on_stop primary", "on_role_change replica")
		expect(candidate, "on_role_change primary")
	})
	s.Step("clean agent shutdown", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.Must(os.Remove(script + "." + primary.Name))
		s.Must(primary.Stop(s.Ctx))
		expect(primary, "on_stop primary")
	})
}
