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

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestManual_ServerControl stops, starts and promotes PostgreSQL directly, bypassing the agent.
func TestManual_ServerControl(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("the fencer policy follows pause and resume", fencerPolicyFollowsPause)
	s.step("the paused primary keeps its role after pg_ctl restart", restartServersManually)
	s.step("a script restarts the paused primary, then the agent restarts and resumes", func(s *scenario) {
		primary := s.waitStable()
		before := primary.PostmasterPID()
		s.pause(true)
		s.runScript(primary, `pg_ctl -D . -w -m fast stop && tar -cf /dev/null global && pg_ctl -D . -w -l "$1" start`)
		server := primary.PostmasterPID()
		if server == before || server == 0 {
			s.Fatalf("PostgreSQL was not restarted: postmaster PID is %d, was %d", server, before)
		}
		s.waitLeader(primary)
		s.must(primary.Kill9(s.ctx, cluster.Agent))
		s.must(primary.Start())
		s.resumeWithSamePrimary(primary, server)
	})
	s.step("SIGTERM to the postmaster while clients are connected", func(s *scenario) {
		primary := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{})
		postmaster := primary.PostmasterPID()
		s.must(syscall.Kill(postmaster, syscall.SIGTERM))
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the agent to detect the shutdown request",
			func(ctx context.Context) (bool, string) {
				return primary.Reported(cluster.JournalEvent("server.stopped_externally")), ""
			}))
		s.waitNewPostmaster(primary, postmaster)
		s.waitWritesOn(w, s.waitStable())
	})
	s.step("a standby that is promoted while paused leads after a manual failover", promoteManually)
	s.step("in an asynchronous cluster it leads at once", func(s *scenario) {
		s.turnOffQuorumCommit()
		promoteManually(s)
		s.waitSetting(s.waitStable(), "synchronous_standby_names", "") // a standby keeps the earlier value
	})
}

// turnOffQuorumCommit makes a running cluster asynchronous.
func (s *scenario) turnOffQuorumCommit() {
	s.Helper()
	s.patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.waitSetting(s.waitStable(), "synchronous_standby_names", "")
}

// promoteManually stops the primary and promotes a standby during a pause. The standby's writes must survive.
func promoteManually(s *scenario) {
	primary := s.waitStable()
	next := s.Others(primary)[0]
	s.pause(true)
	s.runScript(primary, `pg_ctl -D . -w -m fast stop`)
	// Until it sees the key released, the agent must assume that the leader wrote after the promotion.
	s.must(s.WaitFor(s.ctx, shortTimeout, next.Name+" to see no leader", func(ctx context.Context) (bool, string) {
		status, err := next.Status(ctx)
		return status.ClusterUnlocked, fmt.Sprint(err)
	}))
	s.runScript(next, `pg_ctl -D . -w promote`)
	table := "written_in_" + string(s.Options.Mode)
	s.sql(next, "SET LOCAL synchronous_commit = local; CREATE TABLE "+table+" ()") // no standby follows it yet
	if s.Options.Mode == cluster.Quorum {
		s.waitOutput("may have commits that this member lacks", "list")
		s.ctlSucceeds("failover", "--candidate", next.Name, "--force")
	}
	s.waitLeader(next)
	s.pause(false)
	if now := s.waitStable(); now != next {
		s.Errorf("leader is %s, want %s", now.Name, next.Name)
	}
	s.sql(next, "SELECT FROM "+table)
}

func (s *scenario) pause(on bool) {
	s.Helper()
	s.patch(map[string]any{"pause": on})
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprintf("pause=%t on all members", on), s.paused(on)))
}

func (s *scenario) waitLeader(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to become the primary", func(ctx context.Context) (bool, string) {
		code := m.Code(ctx, "/primary")
		return code == http.StatusOK, fmt.Sprint(code)
	}))
}

// runScript runs a shell script as the postgres user in the data directory, without a controlling terminal. $1 is the
// path of a log file.
func (s *scenario) runScript(m *cluster.Member, script string) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, "sh", "-c", script, "sh", filepath.Join(m.Dir(), "manual.log"))
	cmd.Dir, cmd.Env = m.DataDir(), []string{"PATH=" + postgresBin + ":/usr/bin:/bin"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(s.T), Setsid: true}
	if out, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v: %s\n%s", script, err, out, s.Dump(s.ctx))
	}
}
