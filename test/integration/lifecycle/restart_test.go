//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRestart_AgentOnly checks that killing and restarting agents does not affect a running cluster.
func TestRestart_AgentOnly(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	// TestStandIn_RestartCutsNoSession checks sessions through the proxy.
	w := s.NewWriter(cluster.WriterOptions{
		DSN: primary.DSN(), ConnectTimeout: harness.ShortTimeout, StatementTimeout: harness.ShortTimeout,
	})
	processes := func() (pids []int) {
		for _, m := range s.Members {
			pids = append(pids, m.PostmasterPID(), m.FencerPID())
		}
		return pids
	}
	before := processes()
	fault := cluster.Mono()
	for _, m := range s.Members {
		s.Must(m.Kill9(s.Ctx, cluster.Agent))
		s.Must(m.Start())
		s.WaitStable()
	}
	s.CheckUndisturbed(w, primary, fault, s.Options.TTL)
	if now := processes(); slices.Contains(before, 0) || !slices.Equal(now, before) {
		s.Errorf("the postmasters and fencers were %v, and are %v", before, now)
	}
	s.CheckNoFailedWrites(w)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// TestRestart_Scheduled checks that a scheduled restart runs unattended, even if the agent is restarted in the
// meantime.
func TestRestart_Scheduled(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("runs exactly once after an agent restart", func(s *harness.Scenario) {
		m := s.Standby()
		server, at := m.PostmasterPID(), time.Now().Add(12*time.Second).Truncate(time.Second)
		scheduleRestart(s, m, at)
		s.RequestRestart(m, http.MethodPost, map[string]any{"schedule": at.Add(time.Hour).Format(time.RFC3339)},
			http.StatusConflict)
		s.WaitOutput("restart of "+m.Name+" scheduled at", "list")
		s.Must(m.Kill9(s.Ctx, cluster.Agent))
		s.Must(m.Start())
		s.WaitOutput("restart of "+m.Name+" scheduled at", "list")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new postmaster", func(context.Context) (bool, string) {
			now := m.PostmasterPID()
			return now != 0 && now != server, fmt.Sprintf("%d, was %d", now, server)
		}))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
		s.WaitStable()
		server = m.PostmasterPID()
		s.Must(s.Holds(s.Ctx, 3*s.Options.LoopWait, "no second restart", func(context.Context) (bool, string) {
			return m.PostmasterPID() == server, fmt.Sprintf("%d, was %d", m.PostmasterPID(), server)
		}))
		s.RequestRestart(m, http.MethodDelete, nil, http.StatusNotFound)
	})
	s.Step("is canceled by flush or by an unmet condition", func(s *harness.Scenario) {
		m := s.Standby()
		server := m.PostmasterPID()
		scheduleRestart(s, m, time.Now().Add(time.Hour))
		out, err := s.Pghactl("flush", s.Options.Scope, m.Name, "restart", "--force")
		s.Must(err)
		if !strings.Contains(out, "canceled") {
			s.Errorf("flush: %s", out)
		}
		s.RequestRestart(m, http.MethodDelete, nil, http.StatusNotFound)
		s.RequestRestart(m, http.MethodPost, map[string]any{
			"schedule": time.Now().Add(2 * time.Second).Format(time.RFC3339Nano), "role": "primary",
		}, http.StatusAccepted)
		s.WaitReported(m, "its conditions (role, version, pending restart) are not met")
		if now := m.PostmasterPID(); now != server {
			s.Errorf("PostgreSQL was restarted: postmaster PID is %d, was %d", now, server)
		}
	})
}

// scheduleRestart schedules a restart of the member with pghactl.
func scheduleRestart(s *harness.Scenario, m *cluster.Member, at time.Time) {
	s.Helper()
	out, err := s.Pghactl("restart", s.Options.Scope, m.Name, "--force", "--scheduled",
		at.UTC().Format("2006-01-02T15:04:05.999999Z"))
	s.Must(err)
	if !strings.Contains(out, "scheduled") {
		s.Fatalf("could not schedule a restart: %s", out)
	}
}
