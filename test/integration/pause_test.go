//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestPause_AgentFailures checks that a failure of the primary's agent during a pause neither stops PostgreSQL nor
// causes a failover after the resume (row H-174).
func TestPause_AgentFailures(t *testing.T) {
	t.Parallel()
	for _, mode := range []cluster.Mode{cluster.Asynchronous, cluster.Quorum} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			// Each step waits for the lease to expire.
			s := newScenario(t, cluster.Options{Mode: mode, TTL: 6 * time.Second})
			s.step("the primary keeps its role after its agent is killed", killAgentWhilePaused)
			s.step("the primary keeps its role after its agent is frozen", freezeAgentWhilePaused)
			s.step("resuming while the primary's agent is down causes a failover", resumeWithoutAgent)
		})
	}
}

// pauseWithoutAgent pauses the cluster, disables the primary's agent until well after the leader key has expired, and
// checks that PostgreSQL keeps accepting writes.
func (s *scenario) pauseWithoutAgent(disable func(*cluster.Member)) (primary *cluster.Member, server int) {
	s.Helper()
	primary = s.waitStable()
	server = primary.PostmasterPID()
	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	disable(primary)
	s.must(s.WaitFor(s.ctx, shortTimeout, "the leader key to disappear", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err == nil && leader == "", leader
	}))
	const write = "CREATE TABLE IF NOT EXISTS paused_writes ()"
	s.must(s.Holds(s.ctx, s.Options.TTL, "PostgreSQL keeps running without its agent", func(ctx context.Context) (bool, string) {
		_, err := primary.SQL(ctx, write) // may time out on a busy machine
		return primary.PostmasterPID() == server && server != 0 && (err == nil || pgconn.Timeout(err)), fmt.Sprint(err)
	}))
	s.must(s.WaitFor(s.ctx, shortTimeout, "PostgreSQL to accept a write", func(ctx context.Context) (bool, string) {
		_, err := primary.SQL(ctx, write)
		return err == nil, fmt.Sprint(err)
	}))
	return primary, server
}

// resumeWithSamePrimary resumes the cluster and checks that the primary and its postmaster are unchanged.
func (s *scenario) resumeWithSamePrimary(primary *cluster.Member, server int) {
	s.Helper()
	s.patch(map[string]any{"pause": nil})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be resumed", s.paused(false)))
	if now := s.waitStable(); now != primary || now.PostmasterPID() != server {
		s.Errorf("primary was %s with postmaster %d, is now %s with postmaster %d\n%s", primary.Name, server, now.Name,
			now.PostmasterPID(), s.Dump(s.ctx))
	}
}

// fencerPolicyFollowsPause checks that the fencer is disabled by a pause and enabled by a resume. A fencer that missed
// the resume would never fence again.
func fencerPolicyFollowsPause(s *scenario) {
	policy := func(want fencer.Policy) func(context.Context) (bool, string) {
		return func(context.Context) (bool, string) {
			for _, m := range s.Members {
				text, err := os.ReadFile(filepath.Join(m.StateDir(), "fencer.json"))
				var state struct{ Policy fencer.Policy }
				if err == nil {
					err = json.Unmarshal(text, &state)
				}
				if err != nil || state.Policy != want {
					return false, fmt.Sprintf("%s: %q, %v", m.Name, state.Policy, err)
				}
			}
			return true, ""
		}
	}
	for range 2 {
		s.patch(map[string]any{"pause": true})
		s.must(s.WaitFor(s.ctx, shortTimeout, "every fencer to have the observe policy", policy(fencer.PolicyObserve)))
		s.patch(map[string]any{"pause": nil})
		s.must(s.WaitFor(s.ctx, shortTimeout, "every fencer to have the kill policy", policy(fencer.PolicyKill)))
	}
}

// restartServersManually checks that the agent detects a server that was restarted with pg_ctl. If it considered the
// server down, the server could keep accepting writes alongside the next primary.
func restartServersManually(s *scenario) {
	primary := s.waitStable()
	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	for _, m := range []*cluster.Member{primary, s.Others(primary)[0]} {
		before := m.PostmasterPID()
		cmd := exec.CommandContext(s.ctx, filepath.Join(postgresBin, "pg_ctl"), "-D", m.DataDir(), "-w", "-m", "fast",
			"-l", filepath.Join(m.Dir(), "manual.log"), "restart")
		cmd.Dir, cmd.SysProcAttr = m.Dir(), &syscall.SysProcAttr{Credential: pgtest.Credential(s.T)}
		if out, err := cmd.CombinedOutput(); err != nil || m.PostmasterPID() == before {
			s.Fatalf("%s: %v: %s", cmd, err, out)
		}
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "the primary to keep its role", func(ctx context.Context) (bool, string) {
		code := primary.Code(ctx, "/primary")
		return code == http.StatusOK, fmt.Sprint(code)
	}))
	s.resumeWithSamePrimary(primary, primary.PostmasterPID())
}

func killAgentWhilePaused(s *scenario) {
	primary, server := s.pauseWithoutAgent(func(m *cluster.Member) { s.must(m.Kill9(s.ctx, cluster.Agent)) })
	s.must(primary.Start())
	s.resumeWithSamePrimary(primary, server)
}

func freezeAgentWhilePaused(s *scenario) {
	primary, server := s.pauseWithoutAgent(func(m *cluster.Member) { s.must(m.Freeze(s.ctx, cluster.Agent)) })
	s.must(primary.Thaw(s.ctx))
	// A resume before that makes the agent demote its server, because its lease has expired.
	s.must(s.WaitFor(s.ctx, shortTimeout, "the leader key to return", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err == nil && strings.TrimSpace(leader) == primary.Name, leader
	}))
	s.resumeWithSamePrimary(primary, server)
}

// resumeWithoutAgent checks that another member takes over when the old primary has no agent to reacquire the leader
// key.
func resumeWithoutAgent(s *scenario) {
	old, _ := s.pauseWithoutAgent(func(m *cluster.Member) { s.must(m.Kill9(s.ctx, cluster.Agent)) })
	s.ctlFails("--without-leader", "resume")
	// With synchronous standbys, the REST API accepts a leader whose agent was stopped, as Patroni's users expect.
	resp, err := s.Others(old)[0].HTTP(s.ctx, http.MethodPatch, "/config", map[string]any{"pause": nil})
	if async := s.Options.Mode == cluster.Asynchronous; err != nil || (resp.Code == http.StatusOK) == async {
		s.Fatalf("PATCH /config: %v, %v", resp, err)
	} else if async {
		s.ctlSucceeds("resume", "--without-leader")
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a new primary", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p != nil && p != old, fmt.Sprint(p)
	}))
	s.must(old.Start())
	s.must(s.WaitRole(s.ctx, old, "replica", recoveryTimeout))
	if now := s.waitStable(); now == old {
		s.Errorf("%s is the leader again", old.Name)
	}
}

// TestPause_PrimaryWithoutStore checks that a paused primary passes its health check in an outage of the store, but not
// in a partition, and that the pause does not end without it.
func TestPause_PrimaryWithoutStore(t *testing.T) {
	t.Parallel()
	// Each phase outlasts the lease.
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, TTL: 6 * time.Second})
	primary := s.waitStable()
	other := s.Others(primary)[0]
	ctl := func(args ...string) (string, error) {
		stdout, stderr, err := other.Pghactl(s.ctx, args...)
		return stdout + stderr, err
	}
	checkResumeRefused := func() {
		for _, args := range [][]string{{"resume"}, {"edit-config", "--force", "-s", "pause=false"}} {
			if out, err := ctl(args...); err == nil || !strings.Contains(out, "--without-leader") {
				s.Fatalf("%v: %v: %s", args, err, out)
			}
		}
		resp, err := other.HTTP(s.ctx, http.MethodPatch, "/config", map[string]any{"pause": nil})
		if err != nil || resp.Code != http.StatusPreconditionFailed {
			s.Fatalf("PATCH /config: %v, %v", resp, err)
		}
		if out, _ := ctl("list"); !strings.Contains(out, "[paused]") || !strings.Contains(out, "--without-leader") {
			s.Errorf("list does not show the pause and its remedy:\n%s", out)
		}
	}
	passes := func(want bool) func(context.Context) (bool, string) {
		return func(ctx context.Context) (bool, string) {
			code := primary.LocalCode(ctx, "/primary")
			return code != 0 && (code == http.StatusOK) == want, fmt.Sprint(code)
		}
	}
	if out, err := ctl("pause", "--wait"); err != nil {
		s.Fatalf("%v: %s", err, out)
	}

	// The primary reaches only the members.
	s.must(primary.Partition(s.ctx, cluster.FromEtcd))
	s.must(s.Holds(s.ctx, 2*s.Options.TTL, "the primary passes its health check", passes(true)))
	checkResumeRefused()

	// The primary is isolated.
	s.must(primary.Partition(s.ctx, cluster.FromEveryone))
	s.must(s.WaitFor(s.ctx, s.Options.TTL, "the primary to fail its health check", passes(false)))
	checkResumeRefused()

	// The operator resumes without it.
	if out, err := ctl("resume", "--without-leader"); err != nil {
		s.Fatalf("%v: %s", err, out)
	}
	_, err := s.WaitPrimary(s.ctx, recoveryTimeout, primary)
	s.must(err)
	s.must(s.Holds(s.ctx, s.Options.TTL, "the former primary fails its health check", passes(false)))
	s.must(primary.Heal(s.ctx))
	s.must(s.WaitRole(s.ctx, primary, "replica", recoveryTimeout))
}
