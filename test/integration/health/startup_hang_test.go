//go:build integration

package health

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestStartup_HangingRestoreCommand checks that a restore_command that never returns does not block the start of a
// standby, whether one member or the whole cluster is down. A
// standby that was started without a source of WAL must not wait forever either.
func TestStartup_HangingRestoreCommand(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{TTL: 8 * time.Second}) // one step waits for the lease to expire
	archive := func(command any) {
		s.Helper()
		s.Patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{"restore_command": command}}})
	}
	waitHanging := func(s *harness.Scenario, all ...*cluster.Member) {
		s.Helper()
		for _, m := range all {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to hang during startup", func(ctx context.Context) (bool, string) {
				st, err := m.Status(ctx)
				return st.State == "starting", fmt.Sprintf("%+v, %v", st, err)
			}))
		}
		// Wait longer than the start job runs, so that only a later decision can end the hang.
		s.Must(s.Holds(s.Ctx, 8*time.Second, "startup is still in progress", func(ctx context.Context) (bool, string) {
			for _, m := range all {
				if code := m.Code(ctx, "/replica"); code == http.StatusOK {
					return false, m.Name + " is accepting connections"
				}
			}
			return true, ""
		}))
	}
	s.Step("one standby", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		hangArchive(s)
		s.Must(m.Crash(s.Ctx))
		s.Must(m.PowerOn(s.Ctx))
		s.WaitStable()
		archive(nil)
	})
	s.Step("a standby with missing WAL starts while there is no leader", func(s *harness.Scenario) {
		primary := s.WaitStable()
		m := s.Others(primary)[0]
		s.SQL(primary, "CREATE TABLE earlier ()") // a switch at the start of a segment has no effect
		kept := s.SQL(primary, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.SQL(primary, "SELECT pg_switch_wal()")
		s.SQL(primary, "CREATE TABLE later AS SELECT generate_series(1, 1000) AS id")
		s.SQL(primary, "CHECKPOINT")
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the table to reach "+m.Name, func(ctx context.Context) (bool, string) {
			n, err := m.SQL(ctx, "SELECT count(*) FROM later")
			return n == "1000", fmt.Sprint(n, err)
		}))
		s.SQL(m, "CHECKPOINT") // after this the standby needs the later WAL to reach consistency
		for _, m := range s.Members {
			s.Must(m.Crash(s.Ctx))
		}
		s.Must(s.Etcd.Restore(s.Ctx))
		log := filepath.Join(m.DataDir(), "pg_wal")
		entries, err := os.ReadDir(log)
		s.Must(err)
		for _, e := range entries {
			if len(e.Name()) == len(kept) && e.Name() > kept {
				s.Must(os.Remove(filepath.Join(log, e.Name())))
			}
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "leader")
			return text == "" && err == nil, fmt.Sprint(text, err)
		}))
		s.Must(m.PowerOn(s.Ctx))
		waitHanging(s, m)
		for _, other := range s.Others(m) {
			s.Must(other.PowerOn(s.Ctx))
		}
		s.WaitStable()
	})
	s.Step("all members", func(s *harness.Scenario) {
		hangArchive(s)
		for _, m := range s.Members {
			s.Must(m.Crash(s.Ctx))
		}
		for _, m := range s.Members {
			s.Must(m.PowerOn(s.Ctx))
		}
		s.WaitStable()
	})
}
