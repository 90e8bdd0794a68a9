//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestLogin_SuperuserRejected revokes the superuser's login. The agents must still treat their servers as running,
// apply configuration changes and fail over, and `pghactl list` must report the problem.
func TestLogin_SuperuserRejected(t *testing.T) {
	// Not parallel, because it asserts timing.
	// A vote needs a query, so only an asynchronous cluster fails over in this state. That waits for the lease.
	s := newScenario(t, cluster.Options{Mode: cluster.Asynchronous, TTL: 8 * time.Second})
	primary := s.waitStable()
	s.rejectSuperuser(primary)
	s.waitOutput("is not permitted to log in", "list")
	s.waitOutput("is not permitted to log in", "why", s.Options.Scope, primary.Name)
	s.patch(parameters(map[string]any{"work_mem": "9MB"}))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the new setting in every postgresql.conf", func(context.Context) (bool, string) {
		for _, m := range s.Members {
			if text, err := os.ReadFile(filepath.Join(m.DataDir(), "postgresql.conf")); err != nil ||
				!strings.Contains(string(text), "work_mem = '9MB'") {
				return false, m.Name
			}
		}
		return true, ""
	}))
	s.checkStaysPrimary(primary, 12*time.Second) // longer than an unresponsive server is still reported as the primary
	if primary.Reported(cluster.Problem("pending_upgrade")) {
		t.Error("the unknown minor version was reported as outdated")
	}
	s.must(primary.Crash(s.ctx))
	var next *cluster.Member
	s.must(s.WaitFor(s.ctx, promoteTimeout, "a new primary", func(ctx context.Context) (bool, string) {
		next = s.Primary(ctx)
		return next != nil, "none"
	}))
	if other := s.Others(primary, next)[0]; other.Code(s.ctx, "/replica") != http.StatusOK {
		s.Errorf("/replica on %s did not return 200", other.Name)
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a standby to stream from the new primary, whose agent cannot create slots", func(ctx context.Context) (bool, string) {
		n, err := next.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
		return n == "1", fmt.Sprint(n, err)
	}))
	_, err := next.SQLOnce(s.ctx, "ALTER ROLE CURRENT_USER LOGIN")
	s.must(err)
	s.must(primary.PowerOn(s.ctx))
	s.waitStable()
}

// With quorum commit, the same fault prevents a failover. That must not look like a mere warning.
func TestLogin_RejectedVoterIsCritical(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	s.rejectSuperuser(primary)
	for _, m := range s.Others(primary) {
		s.must(s.WaitFor(s.ctx, shortTimeout, "a critical problem on "+m.Name, func(ctx context.Context) (bool, string) {
			r, err := m.HTTP(ctx, "GET", "/metrics", nil)
			const want = `pgha_problem{code="agent_login_failed",peer="",service="",severity="critical"}`
			return err == nil && strings.Contains(r.Body, want), fmt.Sprint(err)
		}))
	}
	s.waitOutput("a failover that needs this standby's vote cannot complete", "list")

	_, err := primary.SQLOnce(s.ctx, "ALTER ROLE CURRENT_USER LOGIN")
	s.must(err)
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.must(primary.Crash(s.ctx))
	s.waitWritable(w, primary)
	s.verify(noLoss, fault, w, nil)
}

// rejectSuperuser revokes the superuser's login, and ends the agents' sessions.
func (s *scenario) rejectSuperuser(primary *cluster.Member) {
	s.Helper()
	const terminateAgentSessions = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgha'"
	for _, m := range s.Members { // open the test's sessions first; they survive the change
		_, err := m.SQLOnce(s.ctx, "SELECT 1")
		s.must(err)
	}
	_, err := primary.SQLOnce(s.ctx, "ALTER ROLE CURRENT_USER NOLOGIN")
	s.must(err)
	for _, m := range s.Members {
		s.must(s.WaitFor(s.ctx, shortTimeout, "NOLOGIN to be replayed on "+m.Name, func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SELECT rolcanlogin FROM pg_roles WHERE rolname = CURRENT_USER")
			return got == "f", fmt.Sprint(got, err)
		}))
		_, err := m.SQLOnce(s.ctx, terminateAgentSessions)
		s.must(err)
	}
}
