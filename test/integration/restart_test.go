//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestRestart_AgentOnly checks that killing and restarting agents does not affect a running cluster.
func TestRestart_AgentOnly(t *testing.T) {
	t.Parallel()
	s := begin(t, durable(t))
	for _, role := range []string{"primary", "replica"} {
		s.chapter("the "+role+"'s agent is killed and restarted", func(s *story) {
			w := s.load(cluster.WriterOptions{})
			primary := s.settle()
			m := primary
			if role == "replica" {
				m = s.Others(primary)[0]
			}
			server, fencer := m.PostmasterPID(), m.FencerPID()
			if server == 0 || fencer == 0 {
				s.Fatalf("postmaster %d, fencer %d", server, fencer)
			}
			failures := fmt.Sprint(w.Ledger.Failures())
			fault := cluster.Mono()
			old := m.AgentPID()
			s.ok(m.Kill9(s.ctx, cluster.Agent))
			s.ok(m.Start())
			if m.AgentPID() == old {
				s.Fatal("the agent was not restarted")
			}
			s.ok(s.WaitRole(s.ctx, m, role, noticeTime))
			s.ok(s.Holds(s.ctx, s.Options.TTL, "PostgreSQL keeps running", func(context.Context) (bool, string) {
				return m.PostmasterPID() == server && m.FencerPID() == fencer,
					fmt.Sprintf("postmaster %d → %d, fencer %d → %d", server, m.PostmasterPID(), fencer, m.FencerPID())
			}))
			if now := s.settle(); now != primary {
				s.Errorf("the primary moved from %s to %s", primary.Name, now.Name)
			}
			// The leader, the server and the client sessions all survive. HAProxy may drop sessions while the health
			// check has no listener, but anything more would be an outage.
			s.steady(w, fault)
			s.Logf("failures before: %s, after: %v", failures, w.Ledger.Failures())
			s.judge(nothingLost, fault, w, nil)
		})
	}
	s.chapter("a rolling agent restart does not affect a direct connection", func(s *story) {
		primary := s.settle()
		w := s.load(cluster.WriterOptions{DSN: primary.DSN(), ConnectTimeout: noticeTime, StatementTimeout: noticeTime})
		fault := cluster.Mono()
		for _, m := range s.Members {
			s.ok(m.Kill9(s.ctx, cluster.Agent))
			s.ok(m.Start())
			s.settle()
		}
		s.unfailing(w)
		s.steady(w, fault)
		s.judge(nothingLost, fault, w, nil)
	})
}

// TestRestart_Scheduled checks that a scheduled restart runs unattended, even if the agent is restarted in the
// meantime.
func TestRestart_Scheduled(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 5 * time.Second})
	s.chapter("runs exactly once after an agent restart", func(s *story) {
		m := s.standby()
		server, at := m.PostmasterPID(), time.Now().Add(12*time.Second).Truncate(time.Second)
		s.schedule(m, at)
		s.wants(m, http.MethodPost, map[string]any{"schedule": at.Add(time.Hour).Format(time.RFC3339)}, http.StatusConflict)
		s.tells("restart of "+m.Name+" scheduled at", "list")
		s.ok(m.Kill9(s.ctx, cluster.Agent))
		s.ok(m.Start())
		s.tells("restart of "+m.Name+" scheduled at", "list")
		s.ok(s.WaitFor(s.ctx, healTime, "a new postmaster", func(context.Context) (bool, string) {
			now := m.PostmasterPID()
			return now != 0 && now != server, fmt.Sprintf("%d, was %d", now, server)
		}))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
		s.settle()
		server = m.PostmasterPID()
		s.ok(s.Holds(s.ctx, 2*s.Options.TTL, "no second restart", func(context.Context) (bool, string) {
			return m.PostmasterPID() == server, fmt.Sprintf("%d, was %d", m.PostmasterPID(), server)
		}))
		s.wants(m, http.MethodDelete, nil, http.StatusNotFound)
	})
	s.chapter("is canceled by flush or by an unmet condition", func(s *story) {
		m := s.standby()
		server := m.PostmasterPID()
		s.schedule(m, time.Now().Add(time.Hour))
		out, err := s.Pghactl("flush", s.Options.Scope, m.Name, "restart", "--force")
		s.ok(err)
		if !strings.Contains(out, "canceled") {
			s.Errorf("flush: %s", out)
		}
		s.wants(m, http.MethodDelete, nil, http.StatusNotFound)
		s.wants(m, http.MethodPost, map[string]any{
			"schedule": time.Now().Add(2 * time.Second).Format(time.RFC3339Nano), "role": "primary",
		}, http.StatusAccepted)
		s.says(m, "is not done: its conditions")
		if now := m.PostmasterPID(); now != server {
			s.Errorf("PostgreSQL was restarted: postmaster PID is %d, was %d", now, server)
		}
	})
}

// scheduleRestart schedules a restart of the member with pghactl.
func (s *story) schedule(m *cluster.Member, at time.Time) {
	s.Helper()
	out, err := s.Pghactl("restart", s.Options.Scope, m.Name, "--force", "--scheduled", at.UTC().Format("2006-01-02T15:04:05.999999Z"))
	s.ok(err)
	if !strings.Contains(out, "scheduled") {
		s.Fatalf("could not schedule a restart: %s", out)
	}
}

// requestRestart sends a request to the member's /restart endpoint and checks the status code.
func (s *story) wants(m *cluster.Member, method string, body any, code int) {
	s.Helper()
	answer, err := m.HTTP(s.ctx, method, "/restart", body)
	s.ok(err)
	if answer.Code != code {
		s.Errorf("%s /restart of %s: got %v, want %d", method, m.Name, answer, code)
	}
}
