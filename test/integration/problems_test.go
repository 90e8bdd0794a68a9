//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
)

// TestProblems_HostAndEtcdFaults injects faults into the environment of one member. The cluster must stay available,
// and the member must report the problem in its log, in `pghactl list` and in `pghactl why`.
func TestProblems_HostAndEtcdFaults(t *testing.T) {
	// Not parallel, because it asserts timing.
	const small = 400 << 20
	s := newScenario(t, cluster.Options{
		HAProxy:    true,
		TTL:        12 * time.Second, // an agent that cannot start is listed only when its old key has expired
		Volumes:    map[string]int64{"a": small, "b": small, "c": small},
		Parameters: map[string]any{"max_wal_size": "64MB", "wal_keep_size": "16MB", "max_slot_wal_keep_size": "64MB"},
	})
	s.step("the primary's disk is full", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		fault := cluster.Mono()
		free, err := old.FillVolume()
		s.must(err)
		s.Cleanup(func() { s.must(free()) })
		s.fillWAL(old)
		s.waitReported(old, "space")
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.outage(w, fault)
		s.must(free())
		s.verify(noLoss, fault, w, nil)
	})
	s.step("the volume of a new member is read-only", func(s *scenario) {
		m := s.wipe(s.standby())
		s.must(m.SetReadOnly(true))
		s.Cleanup(func() { s.must(m.SetReadOnly(false)) })
		s.must(m.PowerOn(s.ctx))
		// The agent cannot complete its startup without a writable state directory.
		s.waitReported(m, "read-only file system")
		s.checkOthersHealthy(m)
		s.must(m.SetReadOnly(false))
		s.waitStable() // recovers without a restart
	})
	s.step("the REST API port is in use", func(s *scenario) {
		m := s.standby()
		s.must(m.Kill9(s.ctx, cluster.Agent|cluster.StandIn)) // both hold the port
		listener, err := net.Listen("tcp", m.API())
		s.must(err)
		s.must(m.Start())
		s.waitReported(m, "address already in use")
		s.checkOthersHealthy(m)
		s.must(listener.Close())
		s.waitStable()
	})
	s.step("the replication password is wrong", func(s *scenario) {
		m := s.wipe(s.standby())
		s.must(m.Reconfigure(func(config map[string]any) {
			auth := config["postgresql"].(map[string]any)["authentication"].(map[string]any)
			auth["replication"].(map[string]any)["password"] = "wrong"
		}))
		s.must(m.PowerOn(s.ctx))
		s.waitReported(m, "password authentication failed")
		s.checkOthersHealthy(m)
		s.repairMember(m)
	})
	s.step("the PostgreSQL port is in use", func(s *scenario) {
		m := s.standby()
		s.must(m.Crash(s.ctx))
		listener, err := net.Listen("tcp", m.PG())
		s.must(err)
		s.must(m.PowerOn(s.ctx))
		s.waitReported(m, "the port is in use")
		s.checkOthersHealthy(m)
		s.must(listener.Close())
		s.repairMember(m)
	})
	s.step("the PostgreSQL binaries are missing", func(s *scenario) {
		m := s.standby()
		s.must(m.Crash(s.ctx))
		s.must(m.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = "/nonexistent/bin"
		}))
		s.must(m.PowerOn(s.ctx))
		s.waitReported(m, "/nonexistent/bin")
		s.checkOthersHealthy(m)
		s.repairMember(m)
	})
	s.step("the clock is set forward and back", func(s *scenario) {
		w, primary := s.startWriter(cluster.WriterOptions{}), s.waitStable()
		epoch, err := s.Get(s.ctx, "pgha/epoch")
		s.must(err)
		fault := cluster.Mono()
		for _, m := range []*cluster.Member{primary, s.Others(primary)[0]} {
			for _, step := range []struct {
				offset time.Duration
				want   string
			}{{time.Hour, "was set forward by 1h0m0s"}, {-time.Hour, "was set back by 2h0m0s"}, {0, "was set forward by 1h0m0s"}} {
				s.MarkLogs()
				s.must(m.SetClock(s.ctx, step.offset))
				s.waitClockOffset(m, step.offset)
				s.waitReported(m, step.want)
			}
		}
		s.checkSameServer(w, fault)
		if now, err := s.Get(s.ctx, "pgha/epoch"); err != nil || now != epoch {
			s.Errorf("a clock change started a new leader epoch: %s → %s (%v)", epoch, now, err)
		}
		s.verify(noLoss, fault, w, nil)
	})
	s.step("an etcd endpoint returns garbage", func(s *scenario) {
		w, primary := s.startWriter(cluster.WriterOptions{}), s.waitStable()
		fault := cluster.Mono()
		garbageAddr := s.startGarbageServer()
		for _, m := range s.Members {
			s.must(m.Reconfigure(func(config map[string]any) {
				config["etcd3"] = map[string]any{"hosts": append([]string{garbageAddr}, s.Etcd.Endpoints()...)}
			}))
			s.must(m.Kill9(s.ctx, cluster.Agent))
			s.must(m.Start())
			s.waitReported(m, "etcd at "+garbageAddr+" does not respond")
		}
		s.checkSameServer(w, fault)
		if now := s.waitStable(); now != primary {
			s.Errorf("leader is %s, want %s", now.Name, primary.Name)
		}
		s.verify(noLoss, fault, w, nil)
	})
	s.step("invalid values in etcd", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		fault := cluster.Mono()
		for _, key := range []string{
			"config", "status", "history", "failover", "failsafe", "initialize", "sync", "members/ghost", "pgha/release",
		} {
			s.MarkLogs()
			s.corruptKey(key)
			s.waitReported(primary, "invalid key in the consensus store: "+key+": the value")
		}
		s.checkStaysPrimary(primary, s.Options.TTL)
		for _, m := range s.Members {
			if !m.Running() {
				s.Errorf("the agent of %s exited", m.Name)
			}
		}
		s.checkSameServer(w, fault)
		s.verify(noLoss, fault, w, nil)
	})
	s.step("invalid leader epoch", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		fault := cluster.Mono()
		s.corruptKey("pgha/epoch")
		s.waitOutput("no standby can take over", "list")
		s.checkStaysPrimary(primary, s.Options.TTL)
		s.checkSameServer(w, fault)
		s.must(primary.Stop(s.ctx)) // the remedy
		s.must(primary.Start())
		s.verify(noLoss, fault, w, nil)
	})
	s.step("invalid leader key", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.corruptKey("leader")
		// The first member to see the key deletes it, so the other members may never see it.
		s.waitOutput("deleted a leader key for", "why", s.Options.Scope, "--last", "20")
		s.waitOutput("deleted a leader key for", "list")
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.outage(w, fault)
		s.verify(noLoss, fault, w, nil)
	})
}

func TestProblems_ListShowsWhyPromotionsFail(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	leader := s.waitStable()
	for _, m := range s.Others(leader) {
		s.must(m.Reconfigure(func(config map[string]any) { cluster.Section(config, "postgresql")["pre_promote"] = "false" }))
		s.ctlSucceeds("reload", m.Name, "--force")
	}
	s.must(leader.Stop(s.ctx))
	s.waitOutput("pre_promote", "list")
}

// startGarbageServer starts a TCP server that responds to every connection with garbage, and returns its address.
func (s *scenario) startGarbageServer() string {
	s.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	s.must(err)
	s.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // the listener is closed when the test ends
			}
			_, _ = conn.Write([]byte(strings.Repeat("\xffgarbage\x00", 100))) // the client may already have disconnected
			_ = conn.Close()
		}
	}()
	return l.Addr().String()
}

// corruptKey writes an invalid value to a key in etcd.
func (s *scenario) corruptKey(key string) {
	s.Helper()
	_, err := s.Etcd.Client().Put(s.ctx, s.Key(key), "{garbage \xff\x00")
	s.must(err)
}

// waitClockOffset waits until the clocks of the member's server and agent differ from the test's clock by offset.
func (s *scenario) waitClockOffset(m *cluster.Member, offset time.Duration) {
	s.Helper()
	near := func(seconds float64) bool { return math.Abs(seconds-float64(time.Now().Unix())-offset.Seconds()) < 60 }
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprintf("the clocks of %s to be off by %s", m.Name, offset),
		func(ctx context.Context) (bool, string) {
			text, err := m.SQL(ctx, "SELECT extract(epoch FROM clock_timestamp())")
			if err != nil {
				return false, err.Error()
			}
			server, err := strconv.ParseFloat(text, 64)
			if err != nil {
				return false, err.Error()
			}
			status, err := m.Status(ctx)
			return err == nil && near(server) && near(float64(status.DCSLastSeen)),
				fmt.Sprintf("server %s, agent %d, %v", text, status.DCSLastSeen, err)
		}))
}

// fillWAL writes WAL until the server runs out of disk space and panics. Filling a table would only fail one statement.
func (s *scenario) fillWAL(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "PostgreSQL to run out of space for WAL", func(ctx context.Context) (bool, string) {
		_, err := m.SQL(ctx, "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 10000))) FROM generate_series(1, 1000)")
		var refused *pgconn.PgError
		return err != nil && !errors.As(err, &refused), fmt.Sprint("still running, error: ", err)
	}))
}

// standby waits for a healthy cluster and returns one of its standbys.
func (s *scenario) standby() *cluster.Member {
	s.Helper()
	return s.Others(s.waitStable())[0]
}

// wipe powers a member off and deletes its data and state directories.
func (s *scenario) wipe(m *cluster.Member) *cluster.Member {
	s.Helper()
	s.must(m.Crash(s.ctx))
	s.must(os.RemoveAll(m.DataDir()))
	s.must(os.RemoveAll(m.StateDir()))
	// A new host has no lock file. Here it would name the killed postmaster, which may not have been reaped yet.
	locks, err := filepath.Glob(filepath.Join(m.SocketDir(), "*.lock"))
	s.must(err)
	for _, lock := range locks {
		s.must(os.Remove(lock))
	}
	return m
}

// waitReported waits until want appears in the member's log, in `pghactl why` and in `pghactl list`.
func (s *scenario) waitReported(m *cluster.Member, want string) {
	s.Helper()
	s.must(s.WaitLog(s.ctx, m, shortTimeout, want))
	s.waitOutput(want, "why", s.Options.Scope, m.Name, "--last", "20")
	s.waitOutput(want, "list")
}

// waitOutput waits until the output of a pghactl command contains want. The output is unwrapped and converted to lower
// case first, so want must be in lower case.
func (s *scenario) waitOutput(want string, command ...string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprintf("pghactl %s to print %q", command[0], want),
		func(context.Context) (bool, string) {
			out, err := s.Pghactl(command...)
			return strings.Contains(strings.ToLower(strings.Join(strings.Fields(out), " ")), strings.ToLower(want)), fmt.Sprint(out, err)
		}))
}

// checkOthersHealthy checks that the remaining members form a primary with a streaming standby.
func (s *scenario) checkOthersHealthy(faulty *cluster.Member) {
	s.Helper()
	primary, err := s.WaitHealthy(s.ctx, len(s.Members)-2, recoveryTimeout)
	s.must(err)
	if primary == faulty {
		s.Errorf("the faulty member %s is the primary", faulty.Name)
	}
}

// repairMember restores the member's configuration, restarts its agent and waits for a healthy cluster.
func (s *scenario) repairMember(m *cluster.Member) {
	s.Helper()
	if m.Running() {
		s.must(m.Crash(s.ctx))
	}
	s.must(m.WriteConfig())
	s.must(m.PowerOn(s.ctx))
	s.waitStable()
}
