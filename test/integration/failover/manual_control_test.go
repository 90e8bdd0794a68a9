//go:build integration

package failover

import (
	"context"
	"fmt"
	"net/http"
	"syscall"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestManual_ServerControl stops, starts and promotes PostgreSQL directly, bypassing the agent.
func TestManual_ServerControl(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("the fencer policy follows pause and resume", fencerPolicyFollowsPause)
	s.Step("the paused primary keeps its role after pg_ctl restart", restartServersManually)
	s.Step("a script restarts the paused primary, then the agent restarts and resumes", func(s *harness.Scenario) {
		primary := s.WaitStable()
		before := primary.PostmasterPID()
		s.Pause(true)
		s.RunScript(primary, `pg_ctl -D . -w -m fast stop && tar -cf /dev/null global && pg_ctl -D . -w -l "$1" start`)
		server := primary.PostmasterPID()
		if server == before || server == 0 {
			s.Fatalf("PostgreSQL was not restarted: postmaster PID is %d, was %d", server, before)
		}
		waitLeader(s, primary)
		s.Must(primary.Kill9(s.Ctx, cluster.Agent))
		s.Must(primary.Start())
		s.ResumeWithSamePrimary(primary, server)
	})
	s.Step("SIGTERM to the postmaster while clients are connected", func(s *harness.Scenario) {
		primary := s.WaitStable()
		w := s.NewWriter(cluster.WriterOptions{})
		postmaster := primary.PostmasterPID()
		s.Must(syscall.Kill(postmaster, syscall.SIGTERM))
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the agent to detect the shutdown request",
			func(ctx context.Context) (bool, string) {
				return primary.Reported(cluster.JournalEvent("server.stopped_externally")), ""
			}))
		s.WaitNewPostmaster(primary, postmaster)
		s.WaitWritesOn(w, s.WaitStable())
	})
	s.Step("a standby that is promoted while paused leads after a manual failover", promoteManually)
	s.Step("in an asynchronous cluster it leads at once", func(s *harness.Scenario) {
		s.TurnOffQuorumCommit()
		promoteManually(s)
		s.WaitSetting(s.WaitStable(), "synchronous_standby_names", "") // a standby keeps the earlier value
	})
}

// promoteManually stops the primary and promotes a standby during a pause. The standby's writes must survive.
func promoteManually(s *harness.Scenario) {
	primary := s.WaitStable()
	next := s.Others(primary)[0]
	s.Pause(true)
	s.RunScript(primary, `pg_ctl -D . -w -m fast stop`)
	// Until it sees the key released, the agent must assume that the leader wrote after the promotion.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, next.Name+" to see no leader", func(ctx context.Context) (bool, string) {
		status, err := next.Status(ctx)
		return status.ClusterUnlocked, fmt.Sprint(err)
	}))
	s.RunScript(next, `pg_ctl -D . -w promote`)
	table := "written_in_" + string(s.Options.Mode)
	s.SQL(next, "SET LOCAL synchronous_commit = local; CREATE TABLE "+table+" ()") // no standby follows it yet
	if s.Options.Mode == cluster.Quorum {
		s.WaitOutput("may have commits that this member lacks", "list")
		s.CtlSucceeds("failover", "--candidate", next.Name, "--force")
	}
	waitLeader(s, next)
	s.Pause(false)
	if now := s.WaitStable(); now != next {
		s.Errorf("leader is %s, want %s", now.Name, next.Name)
	}
	s.SQL(next, "SELECT FROM "+table)
}

func waitLeader(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to become the primary", func(ctx context.Context) (bool, string) {
		code := m.Code(ctx, "/primary")
		return code == http.StatusOK, fmt.Sprint(code)
	}))
}
