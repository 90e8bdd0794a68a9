//go:build integration

package fencing

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestStandIn_RestartCutsNoSession restarts agents behind an HAProxy that closes all sessions after two failed checks.
func TestStandIn_RestartCutsNoSession(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, mode := range map[string]cluster.Mode{"asynchronous": cluster.Asynchronous, "quorum": cluster.Quorum} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{HAProxy: true, Mode: mode}
			// A starting agent on a busy host responds late, which must not count as a failed check here.
			o.ProxyChecks = "timeout check 5s\n    default-server inter 100ms fastinter 50ms downinter 100ms rise 1 fall 2"
			// With the default, /primary fails if the new agent needs over a second after it has rewritten the leader key.
			o.DCS = map[string]any{"pgha": map[string]any{"failover_timeout": "8s"}}
			s := harness.New(t, o)
			for _, signal := range []unix.Signal{unix.SIGUSR1, unix.SIGKILL} {
				s.Step(unix.SignalName(signal), func(s *harness.Scenario) {
					primary := s.WaitStable()
					w := s.NewWriter(cluster.WriterOptions{StatementTimeout: harness.ShortTimeout})
					restartBehindStandIn(s, primary, signal, "/primary", "/replica")
					restartBehindStandIn(s, s.Others(primary)[0], signal, "/replica", "/primary")
					s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
					s.CheckNoFailedWrites(w)
					w.Stop()
				})
			}
		})
	}
}

// TestStandIn_RestartWithDefaults restarts the leader's agent with the default failover timeout, behind the shipped
// HAProxy configuration, which keeps sessions while checks are late.
func TestStandIn_RestartWithDefaults(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	for _, signal := range []unix.Signal{unix.SIGUSR1, unix.SIGKILL} {
		s.Step(unix.SignalName(signal), func(s *harness.Scenario) {
			primary := s.WaitStable()
			w := s.NewWriter(cluster.WriterOptions{StatementTimeout: harness.ShortTimeout})
			s.EndAgent(primary, signal)
			s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
			s.Must(primary.Start())
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the new agent to take over", func(context.Context) (bool, string) {
				return primary.Logged("took over the REST API port") && s.Health(primary, "/primary") == http.StatusOK, "not yet"
			}))
			s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
			s.CheckNoFailedWrites(w)
			w.Stop()
		})
	}
	s.Step("late heartbeats", restartWithLateHeartbeats)
}

// restartWithLateHeartbeats checks that late heartbeats do not make the stand-in leave the health checks to a new agent
// that has not reached the store, and therefore cannot pass them.
func restartWithLateHeartbeats(s *harness.Scenario) {
	primary := s.WaitStable()
	heartbeats := func(send bool) {
		s.Helper()
		for _, voter := range s.Others(primary) {
			if send {
				s.Must(voter.Thaw(s.Ctx))
			} else {
				s.Must(voter.Freeze(s.Ctx, cluster.Agent))
			}
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "/primary to follow the heartbeats", func(context.Context) (bool, string) {
			code := s.Health(primary, "/primary")
			return send == (code == http.StatusOK), fmt.Sprint(code)
		}))
	}
	s.EndAgent(primary, unix.SIGUSR1)
	_, err := s.Etcd.FreezeMajority(s.Ctx)
	s.Must(err)
	heartbeats(false)
	heartbeats(true) // the stand-in has now received one
	heartbeats(false)
	s.MarkLogs()
	s.Must(primary.Start())
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the new agent to start", func(context.Context) (bool, string) {
		return primary.Logged("agent started"), "not logged yet"
	}))
	s.Must(s.Holds(s.Ctx, 200*time.Millisecond, "the stand-in keeps the port", func(context.Context) (bool, string) {
		return !primary.Logged("REST API is listening"), "the new agent has taken over"
	}))
	heartbeats(true)
}

// TestStandIn_EndsWithLeaseOrServer checks that the stand-in never reports a primary that may have been replaced.
func TestStandIn_EndsWithLeaseOrServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Mode: cluster.Asynchronous, // without heartbeats, only the deadline ends the stand-in
		TTL:  8 * time.Second,      // the test waits for it
	})
	s.Step("the agent does not return", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.EndAgent(old, unix.SIGUSR1)
		// Without its fencer, the server keeps running past the deadline.
		s.Must(old.Kill9(s.Ctx, cluster.Fencers))
		s.CheckHealth(old, "/primary", http.StatusOK)
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "the lease to expire", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader != old.Name, leader
		}))
		if code := s.Health(old, "/primary"); code == http.StatusOK || old.PostmasterPID() == 0 {
			s.Errorf("after the lease has expired, /primary returns %d and the postmaster is %d", code, old.PostmasterPID())
		}
		s.WaitStandIns(old, 0)
		s.Must(old.Crash(s.Ctx))
		s.Must(old.PowerOn(s.Ctx))
	})
	s.Step("the server ends", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		s.EndAgent(m, unix.SIGUSR1)
		s.CheckHealth(m, "/replica", http.StatusOK)
		s.Must(m.Kill9(s.Ctx, cluster.Postmaster))
		if code := s.Health(m, "/replica"); code == http.StatusOK {
			s.Error("/replica returns 200 for a server that was killed")
		}
		s.WaitStandIns(m, 0)
		s.Must(m.Start())
	})
	s.Step("a stop closes the port", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		s.WaitStandIns(m, 1)
		_, err := s.Pghactl("pause", s.Options.Scope) // the server keeps running, so only the signal ends the stand-in
		s.Must(err)
		s.Must(m.Stop(s.Ctx))
		s.CheckHealth(m, "/replica", 0)
	})
}

// restartBehindStandIn ends the agent with a signal and starts it again a second later. Throughout, the health check
// passing must return 200.
func restartBehindStandIn(s *harness.Scenario, m *cluster.Member, signal unix.Signal, passing, failing string) {
	s.Helper()
	passes := func(context.Context) (bool, string) {
		code := s.Health(m, passing)
		return code == http.StatusOK, fmt.Sprintf("%s of %s returns %d", passing, m.Name, code)
	}
	s.EndAgent(m, signal)
	s.Must(s.Holds(s.Ctx, time.Second, "the stand-in responds", passes))
	s.CheckHealth(m, failing, http.StatusServiceUnavailable)
	s.Must(m.Start())
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the new agent to take over", func(ctx context.Context) (bool, string) {
		if ok, state := passes(ctx); !ok {
			s.Errorf("during the takeover, %s", state)
		}
		return m.Logged("took over the REST API port"), "not logged yet"
	}))
	s.Must(s.Holds(s.Ctx, time.Second, "the new agent responds", passes))
}
