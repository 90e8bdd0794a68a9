//go:build integration

package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// expectInterruption runs fault, and waits for a record with the cause that ends after the fault has begun.
func expectInterruption(s *harness.Scenario, cause history.Cause, fault func()) {
	s.Helper()
	began := time.Now()
	fault()
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a record of "+string(cause), func(context.Context) (bool, string) {
		var doc struct{ Interruptions []history.Interruption }
		out, err := s.Pghactl("history", "-o", "json")
		if err == nil {
			err = json.Unmarshal([]byte(out), &doc)
		}
		return slices.ContainsFunc(doc.Interruptions, func(i history.Interruption) bool {
			return i.Cause == cause && i.Time.After(began) && (i.MaxMS == 0 || i.MinMS <= i.MaxMS)
		}), fmt.Sprint(out, err)
	}))
}

func TestHistory_SameLeaderRestarts(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// A standby would take over, and one fault waits for the lease.
	s := harness.New(t, cluster.Options{Names: []string{"a"}, TTL: 8 * time.Second})
	m := s.WaitStable()
	expectInterruption(s, history.Restart, func() { s.CtlSucceeds("restart", "--force") })
	expectInterruption(s, history.Crash, func() { s.Must(m.Kill9(s.Ctx, cluster.Postmaster)) })
	expectInterruption(s, history.LeaseLost, func() {
		s.Must(m.Freeze(s.Ctx, cluster.Agent))
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "the server to be fenced", func(context.Context) (bool, string) {
			found, err := m.Processes(cluster.Postmaster)
			return err == nil && len(found) == 0, fmt.Sprint(found, err)
		}))
		s.Must(m.Thaw(s.Ctx))
	})
	expectInterruption(s, history.ServerDown, func() {
		s.Must(m.Stop(s.Ctx))
		s.Must(m.Start())
	})
	s.CtlSucceeds("history")
}

func TestHistory_CommitsWaitForStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	expectInterruption(s, history.StandbyWait, func() {
		for _, standby := range s.Others(primary) {
			s.Must(standby.Freeze(s.Ctx, cluster.Backend))
		}
		go func() { _, _ = primary.SQLOnce(s.Ctx, "CREATE TABLE blocked ()") }() // the next wait checks its effect
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a blocked commit", func(ctx context.Context) (bool, string) {
			n, err := primary.SQL(ctx, `SELECT count(*) FROM pg_stat_activity
				WHERE wait_event = 'SyncRep' AND query_start < now() - interval '4 s'`)
			return err == nil && n != "0", fmt.Sprint(n, err)
		}))
		for _, standby := range s.Others(primary) {
			s.Must(standby.Thaw(s.Ctx))
		}
	})
	s.CtlSucceeds("history")
}
