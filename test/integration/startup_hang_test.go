//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestStartup_HangingRestoreCommand checks that a restore_command that never returns does not block the start of a
// standby, whether one member or the whole cluster is down. A
// standby that was started without a source of WAL must not wait forever either.
func TestStartup_HangingRestoreCommand(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{TTL: 8 * time.Second}) // one step waits for the lease to expire
	archive := func(command any) {
		s.Helper()
		s.patch(map[string]any{"postgresql": map[string]any{"recovery_conf": map[string]any{"restore_command": command}}})
	}
	waitHanging := func(s *scenario, all ...*cluster.Member) {
		s.Helper()
		for _, m := range all {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to hang during startup", func(ctx context.Context) (bool, string) {
				st, err := m.Status(ctx)
				return st.State == "starting", fmt.Sprintf("%+v, %v", st, err)
			}))
		}
		// Wait longer than the start job runs, so that only a later decision can end the hang.
		s.must(s.Holds(s.ctx, 8*time.Second, "startup is still in progress", func(ctx context.Context) (bool, string) {
			for _, m := range all {
				if code := m.Code(ctx, "/replica"); code == http.StatusOK {
					return false, m.Name + " is accepting connections"
				}
			}
			return true, ""
		}))
	}
	s.step("one standby", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		s.hangArchive()
		s.must(m.Crash(s.ctx))
		s.must(m.PowerOn(s.ctx))
		s.waitStable()
		archive(nil)
	})
	s.step("a standby with missing WAL starts while there is no leader", func(s *scenario) {
		primary := s.waitStable()
		m := s.Others(primary)[0]
		s.sql(primary, "CREATE TABLE earlier ()") // a switch at the start of a segment has no effect
		kept := s.sql(primary, "SELECT pg_walfile_name(pg_current_wal_lsn())")
		s.sql(primary, "SELECT pg_switch_wal()")
		s.sql(primary, "CREATE TABLE later AS SELECT generate_series(1, 1000) AS id")
		s.sql(primary, "CHECKPOINT")
		s.must(s.WaitFor(s.ctx, shortTimeout, "the table to reach "+m.Name, func(ctx context.Context) (bool, string) {
			n, err := m.SQL(ctx, "SELECT count(*) FROM later")
			return n == "1000", fmt.Sprint(n, err)
		}))
		s.sql(m, "CHECKPOINT") // after this the standby needs the later WAL to reach consistency
		for _, m := range s.Members {
			s.must(m.Crash(s.ctx))
		}
		s.must(s.Etcd.Restore(s.ctx))
		log := filepath.Join(m.DataDir(), "pg_wal")
		entries, err := os.ReadDir(log)
		s.must(err)
		for _, e := range entries {
			if len(e.Name()) == len(kept) && e.Name() > kept {
				s.must(os.Remove(filepath.Join(log, e.Name())))
			}
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "leader")
			return text == "" && err == nil, fmt.Sprint(text, err)
		}))
		s.must(m.PowerOn(s.ctx))
		waitHanging(s, m)
		for _, other := range s.Others(m) {
			s.must(other.PowerOn(s.ctx))
		}
		s.waitStable()
	})
	s.step("all members", func(s *scenario) {
		s.hangArchive()
		for _, m := range s.Members {
			s.must(m.Crash(s.ctx))
		}
		for _, m := range s.Members {
			s.must(m.PowerOn(s.ctx))
		}
		s.waitStable()
	})
}
