//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestArchive_SlowRestoreDoesNotBlockPromotion uses a restore_command that is slow to report a missing file, as most
// are.
func TestArchive_SlowRestoreDoesNotBlockPromotion(t *testing.T) {
	t.Parallel()
	// Two members, for a promotion without a vote.
	s := newScenario(t, cluster.Options{
		Names: []string{"a", "b"}, Parameters: map[string]any{"restore_command": "sleep 0.6; false"},
		DCS: map[string]any{"primary_start_timeout": 0},
	})
	primary := s.waitStable()
	// Allow less than the TTL, after which the leader key and any assumed failsafe promise would have expired anyway.
	waitPrimary := func(m *cluster.Member) {
		s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to be the primary", func(ctx context.Context) (bool, string) {
			return m.Code(ctx, "/primary") == http.StatusOK, m.Why(ctx)
		}))
	}
	s.step("a newly joined standby takes over from a crashed server", func(s *scenario) {
		successor := s.Others(primary)[0]
		s.must(primary.Kill9(s.ctx, cluster.Server))
		waitPrimary(successor)
		primary = successor
	})
	s.waitStable()
	s.step("the last remaining member becomes the primary after a restart", func(s *scenario) {
		s.must(s.Others(primary)[0].Stop(s.ctx))
		s.must(primary.Stop(s.ctx))
		s.must(primary.Start())
		waitPrimary(primary)
	})
}

// TestArchive_PartialSegmentDoesNotBlockPromotion simulates a partial segment left by a crash during archiving, which
// PostgreSQL rejects during promotion.
func TestArchive_PartialSegmentDoesNotBlockPromotion(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		DCS:        map[string]any{"primary_start_timeout": 0},
		Parameters: map[string]any{"restore_command": "case %f in *.history) exit 1;; *) head -c 1000000 /dev/zero >%p;; esac"},
	})
	primary := s.waitStable()
	s.must(primary.Kill9(s.ctx, cluster.Server))
	_, err := s.WaitPrimary(s.ctx, shortTimeout, primary) // less than the TTL
	s.must(err)
}

// hangArchive sets commands that never return, and waits until the standbys have loaded them.
func (s *scenario) hangArchive() {
	s.Helper()
	const hang = "sleep 10000"
	s.patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{
		"restore_command": hang, "archive_cleanup_command": hang, "recovery_end_command": hang,
	}}})
	for _, m := range s.Others(s.waitStable()) {
		s.must(s.WaitFor(s.ctx, shortTimeout, "restore_command to be applied on "+m.Name, func(ctx context.Context) (bool, string) {
			command, err := m.SQL(ctx, "SHOW restore_command")
			return strings.Contains(command, hang), fmt.Sprint(command, err)
		}))
	}
}

// voteWithHungArchive simulates an archive that fails together with the leader. The failover must need neither a
// restart nor the expiry of the leader lease.
func voteWithHungArchive(s *scenario) {
	old := s.waitStable()
	started := map[*cluster.Member]int{}
	for _, m := range s.Others(old) {
		started[m] = m.PostmasterPID()
	}
	s.must(old.Crash(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, shortTimeout, old) // less than the TTL
	s.must(err)
	s.sql(successor, "CREATE TABLE confirmed_by_the_other_standby ()")
	for m, pid := range started {
		if m.PostmasterPID() != pid {
			s.Errorf("%s was restarted: %s", m.Name, m.Why(s.ctx))
		}
	}
	s.must(old.PowerOn(s.ctx))
	s.waitStable()
}

// TestArchive_HungCommandsDoNotBlockRoleChanges lets every command that accesses the archive hang. Each role change
// must complete, and all members must stream again.
func TestArchive_HungCommandsDoNotBlockRoleChanges(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Parameters: map[string]any{"archive_mode": "on", "archive_command": "sleep 10000"},
	})
	s.hangArchive()
	s.step("switchover", func(s *scenario) {
		candidate := s.standby()
		_, err := s.Pghactl("switchover", s.Options.Scope, "--force", "--candidate", candidate.Name)
		s.must(err)
		if p := s.waitStable(); p != candidate {
			s.Errorf("%s is the primary instead of %s", p.Name, candidate.Name)
		}
	})
	s.step("quorum failover", voteWithHungArchive)
	s.step("asynchronous failover", func(s *scenario) {
		s.turnOffQuorumCommit()
		old := s.waitStable()
		s.must(old.Crash(s.ctx))
		_, err := s.WaitPrimary(s.ctx, s.Options.TTL+promoteTimeout, old)
		s.must(err)
		s.must(old.PowerOn(s.ctx))
		s.waitStable()
	})
}
