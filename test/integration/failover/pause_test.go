//go:build integration

package failover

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
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPause_AgentFailures checks that a failure of the primary's agent during a pause neither stops PostgreSQL nor
// causes a failover after the resume (row H-174).
func TestPause_AgentFailures(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, mode := range []cluster.Mode{cluster.Asynchronous, cluster.Quorum} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			// Each step waits for the lease to expire.
			s := harness.New(t, cluster.Options{Mode: mode, TTL: 6 * time.Second})
			s.Step("the primary keeps its role after its agent is killed", killAgentWhilePaused)
			s.Step("the primary keeps its role after its agent is frozen", freezeAgentWhilePaused)
			s.Step("resuming while the primary's agent is down causes a failover", resumeWithoutAgent)
		})
	}
}

// pauseWithoutAgent pauses the cluster, disables the primary's agent until well after the leader key has expired, and
// checks that PostgreSQL keeps accepting writes.
func pauseWithoutAgent(s *harness.Scenario, disable func(*cluster.Member)) (primary *cluster.Member, server int) {
	s.Helper()
	primary = s.WaitStable()
	server = primary.PostmasterPID()
	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	disable(primary)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader key to disappear", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err == nil && leader == "", leader
	}))
	const write = "CREATE TABLE IF NOT EXISTS paused_writes ()"
	s.Must(s.Holds(s.Ctx, s.Options.TTL, "PostgreSQL keeps running without its agent", func(ctx context.Context) (bool, string) {
		_, err := primary.SQL(ctx, write) // may time out on a busy machine
		return primary.PostmasterPID() == server && server != 0 && (err == nil || pgconn.Timeout(err)), fmt.Sprint(err)
	}))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "PostgreSQL to accept a write", func(ctx context.Context) (bool, string) {
		_, err := primary.SQL(ctx, write)
		return err == nil, fmt.Sprint(err)
	}))
	return primary, server
}

// fencerPolicyFollowsPause checks that the fencer is disabled by a pause and enabled by a resume. A fencer that missed
// the resume would never fence again.
func fencerPolicyFollowsPause(s *harness.Scenario) {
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
		s.Patch(map[string]any{"pause": true})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "every fencer to have the observe policy", policy(fencer.PolicyObserve)))
		s.Patch(map[string]any{"pause": nil})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "every fencer to have the kill policy", policy(fencer.PolicyKill)))
	}
}

// restartServersManually checks that the agent detects a server that was restarted with pg_ctl. If it considered the
// server down, the server could keep accepting writes alongside the next primary.
func restartServersManually(s *harness.Scenario) {
	primary := s.WaitStable()
	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	for _, m := range []*cluster.Member{primary, s.Others(primary)[0]} {
		before := m.PostmasterPID()
		cmd := exec.CommandContext(s.Ctx, filepath.Join(harness.PostgresBin, "pg_ctl"), "-D", m.DataDir(), "-w", "-m", "fast",
			"-l", filepath.Join(m.Dir(), "manual.log"), "restart")
		cmd.Dir, cmd.SysProcAttr = m.Dir(), &syscall.SysProcAttr{Credential: pgtest.Credential(s.T)}
		if out, err := cmd.CombinedOutput(); err != nil || m.PostmasterPID() == before {
			s.Fatalf("%s: %v: %s", cmd, err, out)
		}
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the primary to keep its role", func(ctx context.Context) (bool, string) {
		code := primary.Code(ctx, "/primary")
		return code == http.StatusOK, fmt.Sprint(code)
	}))
	s.ResumeWithSamePrimary(primary, primary.PostmasterPID())
}

func killAgentWhilePaused(s *harness.Scenario) {
	primary, server := pauseWithoutAgent(s, func(m *cluster.Member) { s.Must(m.Kill9(s.Ctx, cluster.Agent)) })
	s.Must(primary.Start())
	s.ResumeWithSamePrimary(primary, server)
}

func freezeAgentWhilePaused(s *harness.Scenario) {
	primary, server := pauseWithoutAgent(s, func(m *cluster.Member) { s.Must(m.Freeze(s.Ctx, cluster.Agent)) })
	s.Must(primary.Thaw(s.Ctx))
	// A resume before that makes the agent demote its server, because its lease has expired.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader key to return", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err == nil && strings.TrimSpace(leader) == primary.Name, leader
	}))
	s.ResumeWithSamePrimary(primary, server)
}

// resumeWithoutAgent checks that another member takes over when the old primary has no agent to reacquire the leader
// key.
func resumeWithoutAgent(s *harness.Scenario) {
	old, _ := pauseWithoutAgent(s, func(m *cluster.Member) { s.Must(m.Kill9(s.Ctx, cluster.Agent)) })
	s.CtlFails("--without-leader", "resume")
	// With synchronous standbys, the REST API accepts a leader whose agent was stopped, as Patroni's users expect.
	resp, err := s.Others(old)[0].HTTP(s.Ctx, http.MethodPatch, "/config", map[string]any{"pause": nil})
	if async := s.Options.Mode == cluster.Asynchronous; err != nil || (resp.Code == http.StatusOK) == async {
		s.Fatalf("PATCH /config: %v, %v", resp, err)
	} else if async {
		s.CtlSucceeds("resume", "--without-leader")
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new primary", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p != nil && p != old, fmt.Sprint(p)
	}))
	s.Must(old.Start())
	s.Must(s.WaitRole(s.Ctx, old, "replica", harness.RecoveryTimeout))
	if now := s.WaitStable(); now == old {
		s.Errorf("%s is the leader again", old.Name)
	}
}

// TestPause_PrimaryWithoutStore checks that a paused primary passes its health check in an outage of the store, but not
// in a partition, and that the pause does not end without it.
func TestPause_PrimaryWithoutStore(t *testing.T) {
	t.Parallel()
	// Each phase outlasts the lease.
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, TTL: 6 * time.Second})
	primary := s.WaitStable()
	other := s.Others(primary)[0]
	ctl := func(args ...string) (string, error) {
		stdout, stderr, err := other.Pghactl(s.Ctx, args...)
		return stdout + stderr, err
	}
	checkResumeRefused := func() {
		for _, args := range [][]string{{"resume"}, {"edit-config", "--force", "-s", "pause=false"}} {
			if out, err := ctl(args...); err == nil || !strings.Contains(out, "--without-leader") {
				s.Fatalf("%v: %v: %s", args, err, out)
			}
		}
		resp, err := other.HTTP(s.Ctx, http.MethodPatch, "/config", map[string]any{"pause": nil})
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
	s.Must(primary.Partition(s.Ctx, cluster.FromEtcd))
	s.Must(s.Holds(s.Ctx, 2*s.Options.TTL, "the primary passes its health check", passes(true)))
	checkResumeRefused()

	// The primary is isolated.
	s.Must(primary.Partition(s.Ctx, cluster.FromEveryone))
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL, "the primary to fail its health check", passes(false)))
	checkResumeRefused()

	// The operator resumes without it.
	if out, err := ctl("resume", "--without-leader"); err != nil {
		s.Fatalf("%v: %s", err, out)
	}
	_, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, primary)
	s.Must(err)
	s.Must(s.Holds(s.Ctx, s.Options.TTL, "the former primary fails its health check", passes(false)))
	s.Must(primary.Heal(s.Ctx))
	s.Must(s.WaitRole(s.Ctx, primary, "replica", harness.RecoveryTimeout))
}
