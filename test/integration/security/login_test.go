//go:build integration

package security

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
	"github.com/pgha/pgha/test/integration/harness"
)

// TestLogin_SuperuserRejected revokes the superuser's login. The agents must still treat their servers as running,
// apply configuration changes and fail over, and `pghactl list` must report the problem.
func TestLogin_SuperuserRejected(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	// A vote needs a query, so only an asynchronous cluster fails over in this state. That waits for the lease.
	s := harness.New(t, cluster.Options{Mode: cluster.Asynchronous, TTL: 8 * time.Second})
	primary := s.WaitStable()
	rejectSuperuser(s, primary)
	s.WaitOutput("is not permitted to log in", "list")
	s.WaitOutput("is not permitted to log in", "why", s.Options.Scope, primary.Name)
	s.Patch(harness.Parameters(map[string]any{"work_mem": "9MB"}))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the new setting in every postgresql.conf", func(context.Context) (bool, string) {
		for _, m := range s.Members {
			if text, err := os.ReadFile(filepath.Join(m.DataDir(), "postgresql.conf")); err != nil ||
				!strings.Contains(string(text), "work_mem = '9MB'") {
				return false, m.Name
			}
		}
		return true, ""
	}))
	s.CheckStaysPrimary(primary, 12*time.Second) // longer than an unresponsive server is still reported as the primary
	if primary.Reported(cluster.Problem("pending_upgrade")) {
		t.Error("the unknown minor version was reported as outdated")
	}
	s.Must(primary.Crash(s.Ctx))
	var next *cluster.Member
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a new primary", func(ctx context.Context) (bool, string) {
		next = s.Primary(ctx)
		return next != nil, "none"
	}))
	if other := s.Others(primary, next)[0]; other.Code(s.Ctx, "/replica") != http.StatusOK {
		s.Errorf("/replica on %s did not return 200", other.Name)
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a standby to stream from the new primary, whose agent cannot create slots", func(ctx context.Context) (bool, string) {
		n, err := next.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
		return n == "1", fmt.Sprint(n, err)
	}))
	_, err := next.SQLOnce(s.Ctx, "ALTER ROLE CURRENT_USER LOGIN")
	s.Must(err)
	s.Must(primary.PowerOn(s.Ctx))
	s.WaitStable()
}

// With quorum commit, the same fault prevents a failover. That must not look like a mere warning.
func TestLogin_RejectedVoterIsCritical(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	rejectSuperuser(s, primary)
	for _, m := range s.Others(primary) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a critical problem on "+m.Name, func(ctx context.Context) (bool, string) {
			r, err := m.HTTP(ctx, "GET", "/metrics", nil)
			const want = `pgha_problem{code="agent_login_failed",peer="",service="",severity="critical"}`
			return err == nil && strings.Contains(r.Body, want), fmt.Sprint(err)
		}))
	}
	s.WaitOutput("a failover that needs this standby's vote cannot complete", "list")

	_, err := primary.SQLOnce(s.Ctx, "ALTER ROLE CURRENT_USER LOGIN")
	s.Must(err)
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.Must(primary.Crash(s.Ctx))
	s.WaitWritable(w, primary)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// rejectSuperuser revokes the superuser's login, and ends the agents' sessions.
func rejectSuperuser(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	const terminateAgentSessions = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgha'"
	for _, m := range s.Members { // open the test's sessions first; they survive the change
		_, err := m.SQLOnce(s.Ctx, "SELECT 1")
		s.Must(err)
	}
	_, err := primary.SQLOnce(s.Ctx, "ALTER ROLE CURRENT_USER NOLOGIN")
	s.Must(err)
	for _, m := range s.Members {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "NOLOGIN to be replayed on "+m.Name, func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SELECT rolcanlogin FROM pg_roles WHERE rolname = CURRENT_USER")
			return got == "f", fmt.Sprint(got, err)
		}))
		_, err := m.SQLOnce(s.Ctx, terminateAgentSessions)
		s.Must(err)
	}
}
