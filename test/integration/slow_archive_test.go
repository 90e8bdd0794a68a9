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

// TestArchive_HungRestoreDoesNotBlockVoting simulates an archive that fails together with the leader, so that
// restore_command hangs on the standbys. PostgreSQL does not reload its configuration in that state, so the agent must
// restart it without the archive. The failover must not wait for the leader lease to expire.
func TestArchive_HungRestoreDoesNotBlockVoting(t *testing.T) {
	t.Parallel()
	s := newScenario(t, syncOptions(t, cluster.Quorum, 2*promoteTimeout))
	const hangingCommand = "sleep 10000"
	s.patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{"restore_command": hangingCommand}}})
	old := s.waitStable()
	for _, m := range s.Others(old) {
		s.must(s.WaitFor(s.ctx, shortTimeout, "restore_command to be applied on "+m.Name, func(ctx context.Context) (bool, string) {
			command, err := m.SQL(ctx, "SHOW restore_command")
			return command == hangingCommand, fmt.Sprint(command, err)
		}))
	}
	s.waitVoters(2)
	s.must(old.PowerOff(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	if why := successor.Why(s.ctx); !strings.Contains(why, "freeze.restore_hangs") {
		s.Errorf("%s did not report a hung restore_command: %s", successor.Name, why)
	}
}
