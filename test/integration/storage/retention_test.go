//go:build integration

package storage

import (
	"context"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// smallVolumes returns the options of a cluster whose volumes have space for about 20 WAL segments.
func smallVolumes() cluster.Options {
	const size = 400 << 20
	return cluster.Options{
		Network: cluster.Namespaces, Volumes: map[string]int64{"a": size, "b": size, "c": size},
		Parameters: map[string]any{"max_wal_size": "64MB", "min_wal_size": "32MB", "wal_keep_size": "16MB"},
	}
}

// writeSegments fills n WAL segments, two per second, and fails if a write does.
func writeSegments(s *harness.Scenario, primary *cluster.Member, n int) {
	s.Helper()
	for range n {
		_, err := primary.SQLOnce(s.Ctx, "SELECT pg_logical_emit_message(false, 'x', 'y'), pg_switch_wal(), pg_sleep(0.5)")
		s.Must(err)
	}
}

// TestRetention_WALOfFailedMemberIsReleased writes more WAL than the volumes hold while one standby takes none.
func TestRetention_WALOfFailedMemberIsReleased(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := smallVolumes()
	o.Parameters["wal_sender_timeout"] = 0 // a frozen standby stays connected
	s := harness.New(t, o)
	outlive := func(s *harness.Scenario, fault func(*cluster.Member) (repair func())) {
		primary := s.WaitStable()
		weak := s.Others(primary)[0]
		repair := fault(weak)
		writeSegments(s, primary, 30)
		s.CheckOthersHealthy(weak)
		for _, m := range s.Others(weak) {
			if !m.Reported(cluster.Problem("member_retains_wal").With("member "+weak.Name)) ||
				!m.Reported(cluster.Problem("slot_released").With("member "+weak.Name)) {
				s.Errorf("%s did not report and release the WAL of %s", m.Name, weak.Name)
			}
		}
		s.WaitOutput("released the wal held for member "+weak.Name, "list")
		repair()
		s.Must(s.WaitEvent(s.Ctx, weak, harness.RecoveryTimeout, cluster.JobCompleted("clone")))
		s.WaitStable()
	}
	s.Step("its volume is full", func(s *harness.Scenario) {
		outlive(s, func(m *cluster.Member) func() {
			free, err := m.FillVolume()
			s.Must(err)
			return func() { s.Must(free()) }
		})
	})
	s.Step("it is connected but frozen", func(s *harness.Scenario) {
		outlive(s, func(m *cluster.Member) func() {
			s.Must(m.Freeze(s.Ctx, cluster.Server|cluster.Postmaster))
			return func() { s.Must(m.Thaw(s.Ctx)) }
		})
	})
}

// TestRetention_StandbysReleaseCopiesOfPermanentSlots checks that slots without a consumer cannot fill all volumes
// together, and that the originals are kept.
func TestRetention_StandbysReleaseCopiesOfPermanentSlots(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := smallVolumes()
	o.Names = []string{"a", "b"} // a second standby would only fill another volume
	o.Parameters["wal_level"] = "logical"
	s := harness.New(t, o)
	s.Patch(map[string]any{"slots": map[string]any{
		"backup": map[string]any{"type": "physical"},
		"feed":   map[string]any{"type": "logical", "database": "postgres", "plugin": "pgoutput"},
	}})
	primary, standby := s.WaitStable(), s.Standby()
	waitSlots := func(m *cluster.Member, want string) {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the slots of "+m.Name, func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots "+
				"WHERE length(slot_name) > 1")
			return got == want, fmt.Sprint(got, err)
		}))
	}
	waitSlots(standby, "backup feed")
	s.WaitStable()
	writeSegments(s, primary, 13)
	s.Must(s.WaitEvent(s.Ctx, standby, harness.ShortTimeout, cluster.Problem("slot_released").With("slot feed")))
	waitSlots(standby, "backup")
	s.WaitOutput("for replication slot feed, which pgha never drops", "list")
	s.Must(unix.Mount("", primary.Volume(), "", unix.MS_REMOUNT, "size=1g"))
	writeSegments(s, primary, 14)
	s.WaitStable()
	waitSlots(primary, "backup feed")
	waitSlots(standby, "backup")
	if primary.Reported(cluster.Problem("slot_released")) {
		s.Errorf("the primary released a permanent slot")
	}
}
