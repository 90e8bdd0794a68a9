//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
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
	t.Parallel()
	const small = 400 << 20
	s := begin(t, cluster.Options{
		HAProxy: true, TTL: 8 * time.Second,
		Volumes:    map[string]int64{"a": small, "b": small, "c": small},
		Parameters: map[string]any{"max_wal_size": "64MB", "wal_keep_size": "16MB", "max_slot_wal_keep_size": "64MB"},
	})
	s.chapter("the primary's disk is full", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		fault := cluster.Mono()
		free, err := old.FillVolume()
		s.ok(err)
		s.Cleanup(func() { s.ok(free()) })
		s.fillWAL(old)
		s.says(old, "space")
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.outage(w, fault)
		s.ok(free())
		s.judge(tailLost, fault, w, nil)
	})
	s.chapter("the volume of a new member is read-only", func(s *story) {
		m := s.wipe(s.standby())
		s.ok(m.SetReadOnly(true))
		s.Cleanup(func() { s.ok(m.SetReadOnly(false)) })
		s.ok(m.Start())
		// The agent cannot complete its startup without a writable state directory.
		s.says(m, "read-only file system")
		s.unharmed(m)
		s.ok(m.SetReadOnly(false))
		s.settle() // recovers without a restart
	})
	s.chapter("the REST API port is in use", func(s *story) {
		m := s.standby()
		s.ok(m.Kill9(s.ctx, cluster.Agent))
		squatter, err := net.Listen("tcp", m.API())
		s.ok(err)
		s.ok(m.Start())
		s.says(m, "address already in use")
		s.unharmed(m)
		s.ok(squatter.Close())
		s.settle()
	})
	s.chapter("the replication password is wrong", func(s *story) {
		m := s.wipe(s.standby())
		s.ok(m.Reconfigure(func(config map[string]any) {
			auth := config["postgresql"].(map[string]any)["authentication"].(map[string]any)
			auth["replication"].(map[string]any)["password"] = "wrong"
		}))
		s.ok(m.Start())
		s.says(m, "password authentication failed")
		s.unharmed(m)
		s.recovers(m)
	})
	s.chapter("the PostgreSQL port is in use", func(s *story) {
		m := s.standby()
		s.ok(m.PowerOff(s.ctx))
		squatter, err := net.Listen("tcp", m.PG())
		s.ok(err)
		s.ok(m.Start())
		s.says(m, "uses the port")
		s.unharmed(m)
		s.ok(squatter.Close())
		s.recovers(m)
	})
	s.chapter("the PostgreSQL binaries are missing", func(s *story) {
		m := s.standby()
		s.ok(m.PowerOff(s.ctx))
		s.ok(m.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = "/nonexistent/bin"
		}))
		s.ok(m.Start())
		s.says(m, "/nonexistent/bin")
		s.unharmed(m)
		s.recovers(m)
	})
	s.chapter("the clock is set forward and back", func(s *story) {
		w, primary := s.load(cluster.WriterOptions{}), s.settle()
		epoch, err := s.Get(s.ctx, "pgha/epoch")
		s.ok(err)
		fault := cluster.Mono()
		for _, m := range []*cluster.Member{primary, s.Others(primary)[0]} {
			for _, step := range []struct {
				offset time.Duration
				words  string
			}{{time.Hour, "was set forward by 1h0m0s"}, {-time.Hour, "was set back by 2h0m0s"}, {0, "was set forward by 1h0m0s"}} {
				s.MarkLogs()
				s.ok(m.SetClock(s.ctx, step.offset))
				s.clockIs(m, step.offset)
				s.says(m, step.words)
			}
		}
		s.steady(w, fault)
		if now, err := s.Get(s.ctx, "pgha/epoch"); err != nil || now != epoch {
			s.Errorf("a clock change started a new leader epoch: %s → %s (%v)", epoch, now, err)
		}
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("an etcd endpoint returns garbage", func(s *story) {
		w, primary := s.load(cluster.WriterOptions{}), s.settle()
		fault := cluster.Mono()
		rubbish := s.babble()
		for _, m := range s.Members {
			s.ok(m.Reconfigure(func(config map[string]any) {
				config["etcd3"] = map[string]any{"hosts": append([]string{rubbish}, s.Etcd.Endpoints()...)}
			}))
			s.ok(m.Kill9(s.ctx, cluster.Agent))
			s.ok(m.Start())
			s.says(m, "etcd at "+rubbish+" does not respond")
		}
		s.steady(w, fault)
		if now := s.settle(); now != primary {
			s.Errorf("leader is %s, want %s", now.Name, primary.Name)
		}
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("invalid values in etcd", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		fault := cluster.Mono()
		for _, key := range []string{
			"config", "status", "history", "failover", "failsafe", "initialize", "sync", "members/ghost", "pgha/epoch", "pgha/release",
		} {
			s.MarkLogs()
			s.garble(key)
			s.says(primary, "invalid key in etcd: "+key+": the value")
		}
		s.staysPrimary(primary, 2*s.Options.TTL)
		for _, m := range s.Members {
			if !m.Running() {
				s.Errorf("the agent of %s exited", m.Name)
			}
		}
		s.steady(w, fault)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("invalid leader key", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.garble("leader")
		// The first member to see the key deletes it, so the other members may never see it.
		s.tells("deleted a leader key that named", "why", s.Options.Scope, "--last", "20")
		s.tells("deleted a leader key that named", "list")
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.outage(w, fault)
		s.judge(tailLost, fault, w, nil) // the leader may have changed
	})
}

// startGarbageServer starts a TCP server that responds to every connection with garbage, and returns its address.
func (s *story) babble() string {
	s.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	s.ok(err)
	s.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // the listener is closed when the test ends
			}
			_, _ = conn.Write([]byte(strings.Repeat("\xffrubbish\x00", 100))) // the client may already have disconnected
			_ = conn.Close()
		}
	}()
	return l.Addr().String()
}

// corruptKey writes an invalid value to a key in etcd.
func (s *story) garble(key string) {
	s.Helper()
	_, err := s.Etcd.Client().Put(s.ctx, s.Key(key), "{garbage \xff\x00")
	s.ok(err)
}

// waitClockOffset waits until the clocks of the member's server and agent differ from the test's clock by offset.
func (s *story) clockIs(m *cluster.Member, offset time.Duration) {
	s.Helper()
	near := func(seconds float64) bool { return math.Abs(seconds-float64(time.Now().Unix())-offset.Seconds()) < 60 }
	s.ok(s.WaitFor(s.ctx, noticeTime, fmt.Sprintf("the clocks of %s to be off by %s", m.Name, offset), func(ctx context.Context) (bool, string) {
		text, err := m.SQL(ctx, "SELECT extract(epoch FROM clock_timestamp())")
		if err != nil {
			return false, err.Error()
		}
		server, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return false, err.Error()
		}
		status, err := m.Status(ctx)
		return err == nil && near(server) && near(float64(status.DCSLastSeen)), fmt.Sprintf("server %s, agent %d, %v", text, status.DCSLastSeen, err)
	}))
}

// fillWAL writes WAL until the server runs out of disk space and panics. Filling a table would only fail one statement.
func (s *story) fillWAL(m *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, "PostgreSQL to run out of space for WAL", func(ctx context.Context) (bool, string) {
		_, err := m.SQL(ctx, "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 10000))) FROM generate_series(1, 1000)")
		var refused *pgconn.PgError
		return err != nil && !errors.As(err, &refused), fmt.Sprint("still running, error: ", err)
	}))
}

// standby waits for a healthy cluster and returns one of its standbys.
func (s *story) standby() *cluster.Member {
	s.Helper()
	return s.Others(s.settle())[0]
}

// wipe powers a member off and deletes its data and state directories.
func (s *story) wipe(m *cluster.Member) *cluster.Member {
	s.Helper()
	s.ok(m.PowerOff(s.ctx))
	s.ok(os.RemoveAll(m.DataDir()))
	s.ok(os.RemoveAll(m.StateDir()))
	return m
}

// waitReported waits until text appears in the member's log, in `pghactl why` and in `pghactl list`.
func (s *story) says(m *cluster.Member, words string) {
	s.Helper()
	s.ok(s.WaitLog(s.ctx, m, noticeTime, words))
	s.tells(words, "why", s.Options.Scope, m.Name, "--last", "20")
	s.tells(words, "list")
}

// waitOutput waits until the output of a pghactl command contains text. The output is unwrapped and converted to lower
// case first, so text must be in lower case.
func (s *story) tells(words string, command ...string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, fmt.Sprintf("pghactl %s to print %q", command[0], words), func(context.Context) (bool, string) {
		out, err := s.Pghactl(command...)
		return strings.Contains(strings.ToLower(strings.Join(strings.Fields(out), " ")), words), fmt.Sprint(out, err)
	}))
}

// checkOthersHealthy checks that the remaining members form a primary with a streaming standby.
func (s *story) unharmed(sick *cluster.Member) {
	s.Helper()
	primary, err := s.WaitHealthy(s.ctx, len(s.Members)-2, healTime)
	s.ok(err)
	if primary == sick {
		s.Errorf("the faulty member %s is the primary", sick.Name)
	}
}

// repairMember restores the member's configuration, restarts its agent and waits for a healthy cluster.
func (s *story) recovers(m *cluster.Member) {
	s.Helper()
	if m.Running() {
		s.ok(m.PowerOff(s.ctx))
	}
	s.ok(m.WriteConfig())
	s.ok(m.Start())
	s.settle()
}
