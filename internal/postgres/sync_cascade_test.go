package postgres

import (
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// When a standby is promoted, the WAL sender of its cascading standby must not release commits under the old setting.
// The WAL sender cannot confirm the new timeline before it starts streaming it, and it reloads the configuration first.
// A setting written before the promotion therefore applies to it, even if it was suspended throughout.
func TestSetSync_AppliesToCascadingSendersAfterPromotion(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	c := newStandby(t, "c", b)
	c.waitStreaming(b)
	// The WAL sender is suspended for an unpredictable time, so the standby must not time out.
	c.sql("ALTER SYSTEM SET wal_receiver_timeout = '1min'")
	c.sql("SELECT pg_reload_conf()")
	if res, err := b.Sync.SetSync(t.Context(), anyOf(1, "c"), b.reload); err != nil || !res.Loaded {
		t.Fatalf("initial setting: %+v, %v", res, err)
	}
	pid := b.sql("SELECT pid FROM pg_stat_replication WHERE application_name = 'c'")

	resume := b.stopProcess("backend_type = 'walsender' AND application_name = 'c'")
	pgtest.Wait(t, "the setting of the promotion is loaded", func() (bool, string) {
		res, err := b.Sync.SetSync(t.Context(), anyOf(1, "d"), b.reload)
		return err == nil && res.Loaded, fmt.Sprintf("%+v %v", res, err)
	})
	a.pm.Stop()
	if b.major() >= 19 { // the promotion ends only after every process has acknowledged it
		b.sql("SELECT pg_promote(false)")
		b.waitFor("the barrier", func(o Observation) bool { return o.StartupWait == "ProcSignalBarrier" })
		resume()
		b.waitFor("primary", func(o Observation) bool { return o.Role == pgstate.RolePrimary })
	} else {
		b.promote()
	}
	waiting := b.beginCommit()
	resume()

	pgtest.Wait(t, "c has confirmed everything, the commit included", func() (bool, string) {
		out := b.sql("SELECT flush_lsn >= pg_current_wal_insert_lsn() FROM pg_stat_replication WHERE application_name = 'c'")
		return out == "t", out
	})
	if now := b.sql("SELECT pid FROM pg_stat_replication WHERE application_name = 'c'"); now != pid {
		t.Errorf("test precondition failed: c has a new WAL sender (%s, was %s)", now, pid)
	}
	// c confirms the next commit as well, so its WAL sender has processed the waiting one twice.
	if b.commits(shortWait) {
		t.Error("c's WAL sender released a commit under the setting from before the promotion")
	}
	select {
	case err := <-waiting:
		t.Errorf("c's WAL sender released the commit that had been waiting since the promotion: %v", err)
	default:
	}
	b.waitSync(anyOf(1, "c"))
	if err := <-waiting; err != nil {
		t.Errorf("the waiting commit failed after c became synchronous: %v", err)
	}
}

// beginCommit starts a commit and returns once it is waiting for a standby. The channel receives its result.
func (n *node) beginCommit() <-chan error {
	n.t.Helper()
	done := make(chan error, 1)
	go func() {
		_, err := pgtest.Query(n.t.Context(), n.dsn(), "INSERT INTO t VALUES (2)")
		done <- err
	}()
	pgtest.Wait(n.t, "a commit waits", func() (bool, string) {
		out := n.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO t VALUES (2)%'")
		return out == "1", out
	})
	return done
}
