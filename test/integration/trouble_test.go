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

// TestTroubles breaks the surroundings of one member. Each time the cluster must go on, and the
// member must say what is wrong: in its log, in `pghactl list` and in `why`.
func TestTroubles(t *testing.T) {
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
	s.chapter("a clone's directory cannot be written", func(s *story) {
		m := s.wipe(s.standby())
		s.ok(m.SetReadOnly(true))
		s.Cleanup(func() { s.ok(m.SetReadOnly(false)) })
		s.ok(m.Start())
		// Without a place for its own state the agent does not even start.
		s.says(m, "read-only file system")
		s.unharmed(m)
		s.ok(m.SetReadOnly(false))
		s.settle() // by itself
	})
	s.chapter("the agent's own port is taken", func(s *story) {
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
	s.chapter("PostgreSQL's port is taken", func(s *story) {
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
	s.chapter("PostgreSQL's programs are missing", func(s *story) {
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
			s.Errorf("somebody else leads because of a clock: %s → %s (%v)", epoch, now, err)
		}
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("one of etcd's addresses answers rubbish", func(s *story) {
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
			s.Errorf("%s leads instead of %s", now.Name, primary.Name)
		}
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("garbage in etcd", func(s *story) {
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
				s.Errorf("the agent of %s ended", m.Name)
			}
		}
		s.steady(w, fault)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("garbage in the place of the leader", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.garble("leader")
		// Whoever sees it first deletes it at once, so that the others may never see it.
		s.tells("deleted a leader key that named", "why", s.Options.Scope, "--last", "20")
		s.tells("deleted a leader key that named", "list")
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.outage(w, fault)
		s.judge(tailLost, fault, w, nil) // another member may lead now
	})
}

// babble listens where etcd should, and answers everybody with what no program understands.
func (s *story) babble() string {
	s.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	s.ok(err)
	s.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed at the end of the test
			}
			_, _ = conn.Write([]byte(strings.Repeat("\xffrubbish\x00", 100))) // whoever went away needs none
			_ = conn.Close()
		}
	}()
	return l.Addr().String()
}

// garble writes what no agent would.
func (s *story) garble(key string) {
	s.Helper()
	_, err := s.Etcd.Client().Put(s.ctx, s.Key(key), "{garbage \xff\x00")
	s.ok(err)
}

// clockIs proves that server and agent of a member read another time than this process.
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

// fillWAL makes the server write log until it finds no space for it and panics. A table that
// cannot grow is an error of one statement; log that cannot be written is the end of the server.
func (s *story) fillWAL(m *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, "the server to run out of space for its log", func(ctx context.Context) (bool, string) {
		_, err := m.SQL(ctx, "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 10000))) FROM generate_series(1, 1000)")
		var refused *pgconn.PgError
		return err != nil && !errors.As(err, &refused), fmt.Sprint("it still works, error ", err)
	}))
}

// standby is some standby of a settled cluster.
func (s *story) standby() *cluster.Member {
	s.Helper()
	return s.Others(s.settle())[0]
}

// wipe takes a member's power and its disk.
func (s *story) wipe(m *cluster.Member) *cluster.Member {
	s.Helper()
	s.ok(m.PowerOff(s.ctx))
	s.ok(os.RemoveAll(m.DataDir()))
	s.ok(os.RemoveAll(m.StateDir()))
	return m
}

// says waits until the trouble can be read where people look: the log, `pghactl why` and `pghactl list`.
func (s *story) says(m *cluster.Member, words string) {
	s.Helper()
	s.ok(s.WaitLog(s.ctx, m, noticeTime, words))
	s.tells(words, "why", s.Options.Scope, m.Name, "--last", "20")
	s.tells(words, "list")
}

// tells waits until a command of pghactl, which wraps long lines, has the words.
func (s *story) tells(words string, command ...string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, fmt.Sprintf("pghactl %s to say %q", command[0], words), func(context.Context) (bool, string) {
		out, err := s.Pghactl(command...)
		return strings.Contains(strings.ToLower(strings.Join(strings.Fields(out), " ")), words), fmt.Sprint(out, err)
	}))
}

// unharmed checks that the others have a primary that one of them follows.
func (s *story) unharmed(sick *cluster.Member) {
	s.Helper()
	primary, err := s.WaitHealthy(s.ctx, len(s.Members)-2, healTime)
	s.ok(err)
	if primary == sick {
		s.Errorf("%s is sick and primary", sick.Name)
	}
}

// recovers restores the member's configuration, starts its agent anew and waits for health.
func (s *story) recovers(m *cluster.Member) {
	s.Helper()
	if m.Running() {
		s.ok(m.PowerOff(s.ctx))
	}
	s.ok(m.WriteConfig())
	s.ok(m.Start())
	s.settle()
}
