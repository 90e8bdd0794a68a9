//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestRestart_AgentOnly checks that killing and restarting agents does not affect a running cluster.
func TestRestart_AgentOnly(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	// TestStandIn_RestartCutsNoSession checks sessions through the proxy.
	w := s.startWriter(cluster.WriterOptions{
		DSN: primary.DSN(), ConnectTimeout: shortTimeout, StatementTimeout: shortTimeout,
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
		s.must(m.Kill9(s.ctx, cluster.Agent))
		s.must(m.Start())
		s.waitStable()
	}
	s.checkUndisturbed(w, primary, fault, s.Options.TTL)
	if now := processes(); slices.Contains(before, 0) || !slices.Equal(now, before) {
		s.Errorf("the postmasters and fencers were %v, and are %v", before, now)
	}
	s.checkNoFailedWrites(w)
	s.verify(noLoss, fault, w, nil)
}

// TestRestart_Scheduled checks that a scheduled restart runs unattended, even if the agent is restarted in the
// meantime.
func TestRestart_Scheduled(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("runs exactly once after an agent restart", func(s *scenario) {
		m := s.standby()
		server, at := m.PostmasterPID(), time.Now().Add(12*time.Second).Truncate(time.Second)
		s.scheduleRestart(m, at)
		s.requestRestart(m, http.MethodPost, map[string]any{"schedule": at.Add(time.Hour).Format(time.RFC3339)},
			http.StatusConflict)
		s.waitOutput("restart of "+m.Name+" scheduled at", "list")
		s.must(m.Kill9(s.ctx, cluster.Agent))
		s.must(m.Start())
		s.waitOutput("restart of "+m.Name+" scheduled at", "list")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "a new postmaster", func(context.Context) (bool, string) {
			now := m.PostmasterPID()
			return now != 0 && now != server, fmt.Sprintf("%d, was %d", now, server)
		}))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
		s.waitStable()
		server = m.PostmasterPID()
		s.must(s.Holds(s.ctx, 3*s.Options.LoopWait, "no second restart", func(context.Context) (bool, string) {
			return m.PostmasterPID() == server, fmt.Sprintf("%d, was %d", m.PostmasterPID(), server)
		}))
		s.requestRestart(m, http.MethodDelete, nil, http.StatusNotFound)
	})
	s.step("is canceled by flush or by an unmet condition", func(s *scenario) {
		m := s.standby()
		server := m.PostmasterPID()
		s.scheduleRestart(m, time.Now().Add(time.Hour))
		out, err := s.Pghactl("flush", s.Options.Scope, m.Name, "restart", "--force")
		s.must(err)
		if !strings.Contains(out, "canceled") {
			s.Errorf("flush: %s", out)
		}
		s.requestRestart(m, http.MethodDelete, nil, http.StatusNotFound)
		s.requestRestart(m, http.MethodPost, map[string]any{
			"schedule": time.Now().Add(2 * time.Second).Format(time.RFC3339Nano), "role": "primary",
		}, http.StatusAccepted)
		s.waitReported(m, "its conditions (role, version, pending restart) are not met")
		if now := m.PostmasterPID(); now != server {
			s.Errorf("PostgreSQL was restarted: postmaster PID is %d, was %d", now, server)
		}
	})
}

// scheduleRestart schedules a restart of the member with pghactl.
func (s *scenario) scheduleRestart(m *cluster.Member, at time.Time) {
	s.Helper()
	out, err := s.Pghactl("restart", s.Options.Scope, m.Name, "--force", "--scheduled",
		at.UTC().Format("2006-01-02T15:04:05.999999Z"))
	s.must(err)
	if !strings.Contains(out, "scheduled") {
		s.Fatalf("could not schedule a restart: %s", out)
	}
}

// requestRestart sends a request to the member's /restart endpoint and checks the status code.
func (s *scenario) requestRestart(m *cluster.Member, method string, body any, code int) {
	s.Helper()
	resp, err := m.HTTP(s.ctx, method, "/restart", body)
	s.must(err)
	if resp.Code != code {
		s.Errorf("%s /restart of %s: got %v, want %d", method, m.Name, resp, code)
	}
}
