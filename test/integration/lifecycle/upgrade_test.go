//go:build integration

package lifecycle

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// installation is an agent binary that can be replaced while a cluster is running it.
type installation struct {
	*testing.T
	source, path, version string
}

func install(t *testing.T) *installation {
	t.Helper()
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	source := filepath.Join(bin, "pgha-agent")
	output, err := exec.CommandContext(t.Context(), source, "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "pgha-installed-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover temporary directory is harmless
	p := &installation{T: t, source: source, path: filepath.Join(dir, "pgha-agent")}
	p.version = strings.TrimPrefix(strings.TrimSpace(string(output)), "pgha-agent ")
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return p
}

// put installs the binary with a different version string of the same length. It replaces the file by renaming, as a
// package manager does.
func (p *installation) put(mark string) (version string) {
	p.Helper()
	version = mark + p.version[len(mark):]
	stamp := func(program []byte) []byte { return bytes.ReplaceAll(program, []byte(p.version), []byte(version)) }
	if err := cluster.InstallPrograms(p.source, filepath.Dir(p.path), stamp); err != nil {
		p.Fatal(err)
	}
	return version
}

// buildsStatus is the part of /pgha/status that describes the agent and fencer builds.
type buildsStatus struct {
	Pgha struct {
		Version string `json:"version"`
	} `json:"pgha"`
	Fencer struct {
		Version  string `json:"version"`
		PID      int    `json:"pid"`
		NetFence string `json:"network_fence"`
	} `json:"fencer"`
	Loop struct {
		Problems []problem.Problem `json:"problems"`
	} `json:"loop"`
}

// waitBuilds waits until the agent and the fencer have the given versions, and the agent reports a problem exactly if
// they differ.
func waitBuilds(s *harness.Scenario, m *cluster.Member, agent, fencer string) (g buildsStatus) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, fmt.Sprintf("agent %s and fencer %s on %s", agent, fencer, m.Name),
		func(ctx context.Context) (bool, string) {
			g = buildsStatus{}
			resp, err := m.HTTP(ctx, http.MethodGet, "/pgha/status", nil)
			if err != nil || json.Unmarshal([]byte(resp.Body), &g) != nil {
				return false, fmt.Sprint(resp, err)
			}
			problems := strings.Join(problem.Strings(g.Loop.Problems), "\n")
			reported := strings.Contains(problems, "another build than its agent ("+fencer+")")
			return g.Pgha.Version == agent && g.Fencer.Version == fencer && reported == (agent != fencer), resp.Body
		}))
	return g
}

// TestUpgrade_FencerReplacedOnRestart checks that an upgraded agent leaves the old fencer and PostgreSQL running, and
// that the next PostgreSQL restart replaces the fencer.
func TestUpgrade_FencerReplacedOnRestart(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	program := install(t)
	before := program.put("1")
	s := harness.New(t, cluster.Options{HAProxy: true, Agent: program.path})
	var after string
	s.Step("the agents are upgraded", func(s *harness.Scenario) {
		primary := s.WaitStable()
		after = program.put("2") // before the writer starts, because copying the binary could delay it
		w := s.NewWriter(cluster.WriterOptions{DSN: primary.DSN(), ConnectTimeout: harness.ShortTimeout, StatementTimeout: harness.ShortTimeout})
		fault := cluster.Mono()
		for _, m := range s.Members {
			old := waitBuilds(s, m, before, before)
			s.Must(m.Kill9(s.Ctx, cluster.Agent))
			s.Must(m.Start())
			s.WaitStable()
			if now := waitBuilds(s, m, after, before); now.Fencer.PID != old.Fencer.PID {
				s.Errorf("the fencer of %s was replaced: %+v, then %+v", m.Name, old.Fencer, now.Fencer)
			}
		}
		s.CheckNoFailedWrites(w)
		s.CheckSameServer(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("PostgreSQL is restarted", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		primary := s.WaitStable()
		fault := cluster.Mono()
		for _, m := range append(s.Others(primary), primary) {
			old, err := m.Processes(cluster.Fencers)
			s.Must(err)
			resp, err := m.HTTP(s.Ctx, http.MethodPost, "/restart", map[string]any{})
			if err != nil || resp.Code != http.StatusOK {
				s.Fatalf("restart of %s: %v %v", m.Name, resp, err)
			}
			if now := waitBuilds(s, m, after, after); now.Fencer.NetFence == "failed" {
				s.Errorf("the new fencer of %s could not install the network fence: %+v", m.Name, now.Fencer)
			}
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "both processes of the old fencer to exit", func(context.Context) (bool, string) {
				now, err := m.Processes(cluster.Fencers)
				return err == nil && len(now) == 2 && !sharePID(old, now), fmt.Sprint(old, now, err)
			}))
			s.WaitStable()
		}
		if now := s.WaitStable(); now != primary {
			s.Errorf("the primary moved from %s to %s", primary.Name, now.Name)
		}
		s.Outage(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
}

// sharePID reports whether the two lists have a process in common.
func sharePID(a, b []cluster.Process) bool {
	for _, x := range a {
		for _, y := range b {
			if x.PID == y.PID {
				return true
			}
		}
	}
	return false
}
