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
	s := begin(t, cluster.Options{
		Names: []string{"a", "b"}, TTL: time.Minute, Parameters: map[string]any{"restore_command": "sleep 0.6; false"},
		DCS: map[string]any{"primary_start_timeout": 0},
	})
	primary := s.settle()
	// Allow only half the TTL. After a full TTL the leader key and any assumed failsafe promise would have expired
	// anyway.
	leads := func(m *cluster.Member) {
		s.ok(s.WaitFor(s.ctx, s.Options.TTL/2, m.Name+" to be the primary", func(ctx context.Context) (bool, string) {
			return m.Code(ctx, "/primary") == http.StatusOK, m.Why(ctx)
		}))
	}
	s.chapter("a newly joined standby takes over from a crashed server", func(s *story) {
		heir := s.Others(primary)[0]
		s.ok(primary.Kill9(s.ctx, cluster.Server))
		leads(heir)
		primary = heir
	})
	s.settle()
	s.chapter("the last remaining member becomes the primary after a restart", func(s *story) {
		s.ok(s.Others(primary)[0].Stop(s.ctx))
		s.ok(primary.Stop(s.ctx))
		s.ok(primary.Start())
		leads(primary)
	})
}

// TestArchive_PartialSegmentDoesNotBlockPromotion simulates a partial segment left by a crash during archiving, which
// PostgreSQL rejects during promotion.
func TestArchive_PartialSegmentDoesNotBlockPromotion(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{
		Names: []string{"a", "b"}, TTL: time.Minute, DCS: map[string]any{"primary_start_timeout": 0},
		Parameters: map[string]any{"restore_command": "case %f in *.history) exit 1;; *) head -c 1000000 /dev/zero >%p;; esac"},
	})
	primary := s.settle()
	heir := s.Others(primary)[0]
	s.ok(primary.Kill9(s.ctx, cluster.Server))
	s.ok(s.WaitFor(s.ctx, s.Options.TTL/2, heir.Name+" to be the primary", func(ctx context.Context) (bool, string) {
		return heir.Code(ctx, "/primary") == http.StatusOK, heir.Why(ctx)
	}))
}

// TestArchive_HungRestoreDoesNotBlockVoting simulates an archive that fails together with the leader, so that
// restore_command hangs on the standbys. PostgreSQL does not reload its configuration in that state, so the agent must
// restart it without the archive. The failover must not wait for the leader lease to expire.
func TestArchive_HungRestoreDoesNotBlockVoting(t *testing.T) {
	t.Parallel()
	s := begin(t, synchronous(t, cluster.Quorum, 2*promoteTime))
	const hangs = "sleep 10000"
	s.patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{"restore_command": hangs}}})
	old := s.settle()
	for _, m := range s.Others(old) {
		s.ok(s.WaitFor(s.ctx, noticeTime, "restore_command to be applied on "+m.Name, func(ctx context.Context) (bool, string) {
			command, err := m.SQL(ctx, "SHOW restore_command")
			return command == hangs, fmt.Sprint(command, err)
		}))
	}
	s.voters(2)
	s.ok(old.PowerOff(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
	s.ok(err)
	if why := successor.Why(s.ctx); !strings.Contains(why, "freeze.restore_hangs") {
		s.Errorf("%s did not report a hung restore_command: %s", successor.Name, why)
	}
}
