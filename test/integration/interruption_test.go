//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

// expectInterruption runs fault, and waits for a record with the cause that ends after the fault has begun.
func (s *scenario) expectInterruption(cause history.Cause, fault func()) {
	s.Helper()
	began := time.Now()
	fault()
	s.must(s.WaitFor(s.ctx, promoteTimeout, "a record of "+string(cause), func(context.Context) (bool, string) {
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
	t.Parallel()
	// A standby would take over, and one fault waits for the lease.
	s := newScenario(t, cluster.Options{Names: []string{"a"}, TTL: 8 * time.Second})
	m := s.waitStable()
	s.expectInterruption(history.Restart, func() { s.ctlSucceeds("restart", "--force") })
	s.expectInterruption(history.Crash, func() { s.must(m.Kill9(s.ctx, cluster.Postmaster)) })
	s.expectInterruption(history.LeaseLost, func() {
		s.must(m.Freeze(s.ctx, cluster.Agent))
		s.must(s.WaitFor(s.ctx, promoteTimeout, "the server to be fenced", func(context.Context) (bool, string) {
			found, err := m.Processes(cluster.Postmaster)
			return err == nil && len(found) == 0, fmt.Sprint(found, err)
		}))
		s.must(m.Thaw(s.ctx))
	})
	s.expectInterruption(history.ServerDown, func() {
		s.must(m.Stop(s.ctx))
		s.must(m.Start())
	})
	s.ctlSucceeds("history")
}

func TestHistory_CommitsWaitForStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	s.expectInterruption(history.StandbyWait, func() {
		for _, standby := range s.Others(primary) {
			s.must(standby.Freeze(s.ctx, cluster.Backend))
		}
		go func() { _, _ = primary.SQLOnce(s.ctx, "CREATE TABLE blocked ()") }() // the next wait checks its effect
		s.must(s.WaitFor(s.ctx, shortTimeout, "a blocked commit", func(ctx context.Context) (bool, string) {
			n, err := primary.SQL(ctx, `SELECT count(*) FROM pg_stat_activity
				WHERE wait_event = 'SyncRep' AND query_start < now() - interval '4 s'`)
			return err == nil && n != "0", fmt.Sprint(n, err)
		}))
		for _, standby := range s.Others(primary) {
			s.must(standby.Thaw(s.ctx))
		}
	})
	s.ctlSucceeds("history")
}
