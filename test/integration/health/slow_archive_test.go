//go:build integration

package health

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestArchive_SlowRestoreDoesNotBlockPromotion uses a restore_command that is slow to report a missing file, as most
// are.
func TestArchive_SlowRestoreDoesNotBlockPromotion(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// Two members, for a promotion without a vote.
	s := harness.New(t, cluster.Options{
		Names: []string{"a", "b"}, Parameters: map[string]any{"restore_command": "sleep 0.6; false"},
		DCS: map[string]any{"primary_start_timeout": 0},
	})
	primary := s.WaitStable()
	// Allow less than the TTL, after which the leader key and any assumed failsafe promise would have expired anyway.
	waitPrimary := func(m *cluster.Member) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to be the primary", func(ctx context.Context) (bool, string) {
			return m.Code(ctx, "/primary") == http.StatusOK, m.Why(ctx)
		}))
	}
	s.Step("a newly joined standby takes over from a crashed server", func(s *harness.Scenario) {
		successor := s.Others(primary)[0]
		s.Must(primary.Kill9(s.Ctx, cluster.Server))
		waitPrimary(successor)
		primary = successor
	})
	s.WaitStable()
	s.Step("the last remaining member becomes the primary after a restart", func(s *harness.Scenario) {
		s.Must(s.Others(primary)[0].Stop(s.Ctx))
		s.Must(primary.Stop(s.Ctx))
		s.Must(primary.Start())
		waitPrimary(primary)
	})
}

// TestArchive_PartialSegmentDoesNotBlockPromotion simulates a partial segment left by a crash during archiving, which
// PostgreSQL rejects during promotion.
func TestArchive_PartialSegmentDoesNotBlockPromotion(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{
		DCS:        map[string]any{"primary_start_timeout": 0},
		Parameters: map[string]any{"restore_command": "case %f in *.history) exit 1;; *) head -c 1000000 /dev/zero >%p;; esac"},
	})
	primary := s.WaitStable()
	s.Must(primary.Kill9(s.Ctx, cluster.Server))
	_, err := s.WaitPrimary(s.Ctx, harness.ShortTimeout, primary) // less than the TTL
	s.Must(err)
}

// hangArchive sets commands that never return, and waits until the standbys have loaded them.
func hangArchive(s *harness.Scenario) {
	s.Helper()
	const hang = "sleep 10000"
	s.Patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{
		"restore_command": hang, "archive_cleanup_command": hang, "recovery_end_command": hang,
	}}})
	for _, m := range s.Others(s.WaitStable()) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "restore_command to be applied on "+m.Name, func(ctx context.Context) (bool, string) {
			command, err := m.SQL(ctx, "SHOW restore_command")
			return strings.Contains(command, hang), fmt.Sprint(command, err)
		}))
	}
}

// voteWithHungArchive simulates an archive that fails together with the leader. The failover must need neither a
// restart nor the expiry of the leader lease.
func voteWithHungArchive(s *harness.Scenario) {
	old := s.WaitStable()
	started := map[*cluster.Member]int{}
	for _, m := range s.Others(old) {
		started[m] = m.PostmasterPID()
	}
	s.Must(old.Crash(s.Ctx))
	successor, err := s.WaitPrimary(s.Ctx, harness.ShortTimeout, old) // less than the TTL
	s.Must(err)
	s.SQL(successor, "CREATE TABLE confirmed_by_the_other_standby ()")
	for m, pid := range started {
		if m.PostmasterPID() != pid {
			s.Errorf("%s was restarted: %s", m.Name, m.Why(s.Ctx))
		}
	}
	s.Must(old.PowerOn(s.Ctx))
	s.WaitStable()
}

// TestArchive_HungCommandsDoNotBlockRoleChanges lets every command that accesses the archive hang. Each role change
// must complete, and all members must stream again.
func TestArchive_HungCommandsDoNotBlockRoleChanges(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Parameters: map[string]any{"archive_mode": "on", "archive_command": "sleep 10000"},
	})
	hangArchive(s)
	s.Step("switchover", func(s *harness.Scenario) {
		candidate := s.Standby()
		_, err := s.Pghactl("switchover", s.Options.Scope, "--force", "--candidate", candidate.Name)
		s.Must(err)
		if p := s.WaitStable(); p != candidate {
			s.Errorf("%s is the primary instead of %s", p.Name, candidate.Name)
		}
	})
	s.Step("quorum failover", voteWithHungArchive)
	s.Step("asynchronous failover", func(s *harness.Scenario) {
		s.TurnOffQuorumCommit()
		old := s.WaitStable()
		s.Must(old.Crash(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, s.Options.TTL+harness.PromoteTimeout, old)
		s.Must(err)
		s.Must(old.PowerOn(s.Ctx))
		s.WaitStable()
	})
}
