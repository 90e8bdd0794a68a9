//go:build integration

package replication

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// cloneAfterWALRemoval removes WAL from the leader that an offline standby without a slot still needs. No data is lost,
// but the standby must be recloned, or it would request the WAL forever.
func cloneAfterWALRemoval(s *harness.Scenario) {
	s.Patch(map[string]any{"member_slots_ttl": 0})
	primary := s.WaitStable()
	absent := s.Others(primary)[0]
	s.Must(absent.Stop(s.Ctx))
	waitSlotDropped(s, primary, absent.Name)
	// the segment that contains the standby's last record
	last, err := primary.SQLOnce(s.Ctx, "SELECT pg_walfile_name(pg_logical_emit_message(false, 'x', 'y'))")
	s.Must(err)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the leader to remove the WAL", func(ctx context.Context) (bool, string) {
		for _, sql := range []string{"SELECT pg_logical_emit_message(false, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT"} {
			if _, err := primary.SQL(ctx, sql); err != nil {
				return false, err.Error()
			}
		}
		kept, err := primary.SQL(ctx, "SELECT count(*) FROM pg_ls_waldir() WHERE name !~ '[.]' AND name <= '"+last+"'")
		return err == nil && kept == "0", fmt.Sprint(kept, err)
	}))
	s.Must(absent.Start())
	s.WaitStable()
	if !absent.Logged("compared timelines", "has already removed the WAL") || !absent.Reported(cluster.JobCompleted("clone")) {
		s.Errorf("%s did not detect the missing WAL and reclone\n%s", absent.Name, s.Dump(s.Ctx))
	}
}
