//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// TestStandIn_RestartCutsNoSession restarts agents behind an HAProxy that closes all sessions after two failed checks.
func TestStandIn_RestartCutsNoSession(t *testing.T) {
	t.Parallel()
	for name, mode := range map[string]cluster.Mode{"asynchronous": cluster.Asynchronous, "quorum": cluster.Quorum} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{HAProxy: true, Mode: mode}
			// A starting agent on a busy host responds late, which must not count as a failed check here.
			o.ProxyChecks = "timeout check 5s\n    default-server inter 100ms fastinter 50ms downinter 100ms rise 1 fall 2"
			// With the default, /primary fails if the new agent needs over a second after it has rewritten the leader key.
			o.DCS = map[string]any{"pgha": map[string]any{"failover_timeout": "8s"}}
			s := newScenario(t, o)
			for _, signal := range []unix.Signal{unix.SIGUSR1, unix.SIGKILL} {
				s.step(unix.SignalName(signal), func(s *scenario) {
					primary := s.waitStable()
					w := s.startWriter(cluster.WriterOptions{StatementTimeout: shortTimeout})
					s.restartBehindStandIn(primary, signal, "/primary", "/replica")
					s.restartBehindStandIn(s.Others(primary)[0], signal, "/replica", "/primary")
					s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
					s.checkNoFailedWrites(w)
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
	s := newScenario(t, cluster.Options{HAProxy: true})
	for _, signal := range []unix.Signal{unix.SIGUSR1, unix.SIGKILL} {
		s.step(unix.SignalName(signal), func(s *scenario) {
			primary := s.waitStable()
			w := s.startWriter(cluster.WriterOptions{StatementTimeout: shortTimeout})
			s.endAgent(primary, signal)
			s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
			s.must(primary.Start())
			s.must(s.WaitFor(s.ctx, shortTimeout, "the new agent to take over", func(context.Context) (bool, string) {
				return primary.Logged("took over the REST API port") && s.health(primary, "/primary") == http.StatusOK, "not yet"
			}))
			s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
			s.checkNoFailedWrites(w)
			w.Stop()
		})
	}
	s.step("late heartbeats", restartWithLateHeartbeats)
}

// restartWithLateHeartbeats checks that late heartbeats do not make the stand-in leave the health checks to a new agent
// that has not reached the store, and therefore cannot pass them.
func restartWithLateHeartbeats(s *scenario) {
	primary := s.waitStable()
	heartbeats := func(send bool) {
		s.Helper()
		for _, voter := range s.Others(primary) {
			if send {
				s.must(voter.Thaw(s.ctx))
			} else {
				s.must(voter.Freeze(s.ctx, cluster.Agent))
			}
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "/primary to follow the heartbeats", func(context.Context) (bool, string) {
			code := s.health(primary, "/primary")
			return send == (code == http.StatusOK), fmt.Sprint(code)
		}))
	}
	s.endAgent(primary, unix.SIGUSR1)
	_, err := s.Etcd.FreezeMajority(s.ctx)
	s.must(err)
	heartbeats(false)
	heartbeats(true) // the stand-in has now received one
	heartbeats(false)
	s.MarkLogs()
	s.must(primary.Start())
	s.must(s.WaitFor(s.ctx, shortTimeout, "the new agent to start", func(context.Context) (bool, string) {
		return primary.Logged("agent started"), "not logged yet"
	}))
	s.must(s.Holds(s.ctx, 200*time.Millisecond, "the stand-in keeps the port", func(context.Context) (bool, string) {
		return !primary.Logged("REST API is listening"), "the new agent has taken over"
	}))
	heartbeats(true)
}

// TestStandIn_EndsWithLeaseOrServer checks that the stand-in never reports a primary that may have been replaced.
func TestStandIn_EndsWithLeaseOrServer(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Mode: cluster.Asynchronous, // without heartbeats, only the deadline ends the stand-in
		TTL:  8 * time.Second,      // the test waits for it
	})
	s.step("the agent does not return", func(s *scenario) {
		old := s.waitStable()
		s.endAgent(old, unix.SIGUSR1)
		// Without its fencer, the server keeps running past the deadline.
		s.must(old.Kill9(s.ctx, cluster.Fencers))
		s.checkHealth(old, "/primary", http.StatusOK)
		s.must(s.WaitFor(s.ctx, promoteTimeout, "the lease to expire", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader != old.Name, leader
		}))
		if code := s.health(old, "/primary"); code == http.StatusOK || old.PostmasterPID() == 0 {
			s.Errorf("after the lease has expired, /primary returns %d and the postmaster is %d", code, old.PostmasterPID())
		}
		s.waitStandIns(old, 0)
		s.must(old.Crash(s.ctx))
		s.must(old.PowerOn(s.ctx))
	})
	s.step("the server ends", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		s.endAgent(m, unix.SIGUSR1)
		s.checkHealth(m, "/replica", http.StatusOK)
		s.must(m.Kill9(s.ctx, cluster.Postmaster))
		if code := s.health(m, "/replica"); code == http.StatusOK {
			s.Error("/replica returns 200 for a server that was killed")
		}
		s.waitStandIns(m, 0)
		s.must(m.Start())
	})
	s.step("a stop closes the port", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		s.waitStandIns(m, 1)
		_, err := s.Pghactl("pause", s.Options.Scope) // the server keeps running, so only the signal ends the stand-in
		s.must(err)
		s.must(m.Stop(s.ctx))
		s.checkHealth(m, "/replica", 0)
	})
}

// restartBehindStandIn ends the agent with a signal and starts it again a second later. Throughout, the health check
// passing must return 200.
func (s *scenario) restartBehindStandIn(m *cluster.Member, signal unix.Signal, passing, failing string) {
	s.Helper()
	passes := func(context.Context) (bool, string) {
		code := s.health(m, passing)
		return code == http.StatusOK, fmt.Sprintf("%s of %s returns %d", passing, m.Name, code)
	}
	s.endAgent(m, signal)
	s.must(s.Holds(s.ctx, time.Second, "the stand-in responds", passes))
	s.checkHealth(m, failing, http.StatusServiceUnavailable)
	s.must(m.Start())
	s.must(s.WaitFor(s.ctx, shortTimeout, "the new agent to take over", func(ctx context.Context) (bool, string) {
		if ok, state := passes(ctx); !ok {
			s.Errorf("during the takeover, %s", state)
		}
		return m.Logged("took over the REST API port"), "not logged yet"
	}))
	s.must(s.Holds(s.ctx, time.Second, "the new agent responds", passes))
}

// endAgent ends an agent that has a stand-in, and waits for it to exit.
func (s *scenario) endAgent(m *cluster.Member, signal unix.Signal) {
	s.Helper()
	s.waitStandIns(m, 1)
	s.must(unix.Kill(m.AgentPID(), signal))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the agent to exit", func(context.Context) (bool, string) {
		return !m.Running(), "still running"
	}))
}

func (s *scenario) waitStandIns(m *cluster.Member, want int) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprint(want, " stand-ins"), func(context.Context) (bool, string) {
		found, err := m.Processes(cluster.StandIn)
		return err == nil && len(found) == want, fmt.Sprint(len(found), err)
	}))
}

// health returns the status of a health check, whichever process responds, or 0 if there is no response.
func (s *scenario) health(m *cluster.Member, path string) int {
	client := http.Client{Timeout: shortTimeout, Transport: &http.Transport{DialContext: s.Dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://" + m.API() + path)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

func (s *scenario) checkHealth(m *cluster.Member, path string, want int) {
	s.Helper()
	if got := s.health(m, path); got != want {
		s.Errorf("%s of %s returns %d, want %d", path, m.Name, got, want)
	}
}
