//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestEtcd_RunsAsSeparateService reproduces the setup in deploy/systemd: the etcd members are separate services, and
// the agents run with the environment from their unit file.
func TestEtcd_RunsAsSeparateService(t *testing.T) {
	t.Parallel()
	environment := unitEnvironment(t)
	s := newScenario(t, cluster.Options{
		TTL: 10 * time.Second, Env: func(string) []string { return environment },
	})
	first, second := s.Etcd.Members[0], s.Etcd.Members[1]
	s.step("a stopped member stays down until it is started", func(s *scenario) {
		s.must(first.Terminate())
		s.waitEtcdExit(first)
		s.must(s.Holds(s.ctx, 4*time.Second, "etcd is not restarted by an agent", func(context.Context) (bool, string) {
			running, err := first.Runs()
			return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.must(first.Start(s.ctx))
	})
	s.step("a stop is delayed while it would break the quorum", func(s *scenario) {
		s.must(first.Terminate())
		s.waitEtcdExit(first)
		s.must(second.Terminate())
		s.must(s.Holds(s.ctx, 4*time.Second, "the second member keeps running", func(context.Context) (bool, string) {
			running, err := second.Runs()
			return err == nil && running, fmt.Sprint("running: ", running, ", error: ", err)
		}))
		s.must(first.Start(s.ctx))
		s.waitEtcdExit(second)
		s.must(second.Start(s.ctx))
		s.waitStable()
	})
}

func (s *scenario) waitEtcdExit(e *cluster.EtcdMember) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the exit of etcd member "+e.Name, func(context.Context) (bool, string) {
		running, err := e.Runs()
		return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
	}))
}

// unitEnvironment returns the environment variables set in the agent's systemd unit.
func unitEnvironment(t *testing.T) []string {
	t.Helper()
	root, err := cluster.RepoRoot()
	if err != nil {
		t.Fatal(err)
	}
	unit, err := os.ReadFile(filepath.Join(root, "deploy/systemd/pgha-agent.service"))
	if err != nil {
		t.Fatal(err)
	}
	var environment []string
	for line := range strings.Lines(string(unit)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "Environment="); ok {
			environment = append(environment, strings.Fields(value)...)
		}
	}
	return environment
}
