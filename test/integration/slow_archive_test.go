//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestArchive_SlowRestoreDoesNotBlockPromotion uses a restore_command that is slow to report a missing file, as most
// are.
func TestArchive_SlowRestoreDoesNotBlockPromotion(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Names: []string{"a", "b"}, TTL: time.Minute, Parameters: map[string]any{"restore_command": "sleep 0.6; false"},
		DCS: map[string]any{"primary_start_timeout": 0},
	})
	primary := s.waitStable()
	// Allow only half the TTL. After a full TTL the leader key and any assumed failsafe promise would have expired
	// anyway.
	waitPrimary := func(m *cluster.Member) {
		s.must(s.WaitFor(s.ctx, s.Options.TTL/2, m.Name+" to be the primary", func(ctx context.Context) (bool, string) {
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
		Names: []string{"a", "b"}, TTL: time.Minute, DCS: map[string]any{"primary_start_timeout": 0},
		Parameters: map[string]any{"restore_command": "case %f in *.history) exit 1;; *) head -c 1000000 /dev/zero >%p;; esac"},
	})
	primary := s.waitStable()
	successor := s.Others(primary)[0]
	s.must(primary.Kill9(s.ctx, cluster.Server))
	s.must(s.WaitFor(s.ctx, s.Options.TTL/2, successor.Name+" to be the primary", func(ctx context.Context) (bool, string) {
		return successor.Code(ctx, "/primary") == http.StatusOK, successor.Why(ctx)
	}))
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

// TestArchive_HungRestoreDoesNotBlockVoting simulates an archive that fails together with the leader, so that
// restore_command hangs on the standbys. The failover must need neither a restart nor the expiry of the leader lease.
func TestArchive_HungRestoreDoesNotBlockVoting(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, Mode: cluster.Quorum, TTL: 2 * promoteTimeout})
	s.hangArchive()
	old := s.waitStable()
	s.waitVoters(2)
	started := map[*cluster.Member]int{}
	for _, m := range s.Others(old) {
		started[m] = m.PostmasterPID()
	}
	s.must(old.PowerOff(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.sql(successor, "CREATE TABLE confirmed_by_the_other_standby ()")
	for m, pid := range started {
		if m.PostmasterPID() != pid {
			s.Errorf("%s was restarted: %s", m.Name, m.Why(s.ctx))
		}
	}
}

// TestArchive_HungCommandsDoNotBlockRoleChanges lets every command that accesses the archive hang. Each role change
// must complete, and all members must stream again.
func TestArchive_HungCommandsDoNotBlockRoleChanges(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		TTL: 5 * time.Second, Parameters: map[string]any{"archive_mode": "on", "archive_command": "sleep 10000"},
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
	s.step("failover", func(s *scenario) {
		old := s.waitStable()
		s.must(old.PowerOff(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.must(old.PowerOn(s.ctx))
		s.waitStable()
	})
}
