//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestManual_ServerControl stops, starts and promotes PostgreSQL directly, bypassing the agent.
func TestManual_ServerControl(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 5 * time.Second})
	s.chapter("a script restarts the paused primary, then the agent restarts and resumes", func(s *story) {
		primary := s.settle()
		before := primary.PostmasterPID()
		s.pause(true)
		s.byHand(primary, `pg_ctl -D . -w -m fast stop && tar -cf /dev/null global && pg_ctl -D . -w -l "$1" start`)
		server := primary.PostmasterPID()
		if server == before || server == 0 {
			s.Fatalf("PostgreSQL was not restarted: postmaster PID is %d, was %d", server, before)
		}
		s.leadsSoon(primary)
		s.ok(primary.Kill9(s.ctx, cluster.Agent))
		s.ok(primary.Start())
		s.leadsOn(primary, server)
	})
	s.chapter("SIGTERM to the postmaster while clients are connected", func(s *story) {
		primary := s.settle()
		w := s.load(cluster.WriterOptions{})
		s.ok(syscall.Kill(primary.PostmasterPID(), syscall.SIGTERM))
		s.ok(s.WaitFor(s.ctx, healTime, "the agent to detect the shutdown request", func(ctx context.Context) (bool, string) {
			return primary.Logged("server.told_to_stop"), ""
		}))
		s.resumed(w, s.settle())
	})
	s.chapter("the primary is stopped and a standby is promoted while paused", func(s *story) {
		primary := s.settle()
		next := s.Others(primary)[0]
		s.pause(true)
		s.byHand(primary, `pg_ctl -D . -w -m fast stop`)
		s.byHand(next, `pg_ctl -D . -w promote`)
		s.sql(next, "CREATE TABLE written_by_hand ()")
		s.leadsSoon(next)
		s.pause(false)
		if now := s.settle(); now != next {
			s.Errorf("leader is %s, want %s", now.Name, next.Name)
		}
		s.sql(next, "SELECT FROM written_by_hand")
	})
}

func (s *story) pause(on bool) {
	s.Helper()
	s.patch(map[string]any{"pause": on})
	s.ok(s.WaitFor(s.ctx, noticeTime, fmt.Sprintf("pause=%t on all members", on), s.paused(on)))
}

func (s *story) leadsSoon(m *cluster.Member) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, m.Name+" to become the primary", func(ctx context.Context) (bool, string) {
		code := m.Code(ctx, "/primary")
		return code == http.StatusOK, fmt.Sprint(code)
	}))
}

// runScript runs a shell script as the postgres user in the data directory, without a controlling terminal. $1 is the
// path of a log file.
func (s *story) byHand(m *cluster.Member, script string) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, "sh", "-c", script, "sh", filepath.Join(m.Dir(), "by-hand.log"))
	cmd.Dir, cmd.Env = m.DataDir(), []string{"PATH=" + postgresBin + ":/usr/bin:/bin"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(s.T), Setsid: true}
	if out, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v: %s\n%s", script, err, out, s.Dump(s.ctx))
	}
}
