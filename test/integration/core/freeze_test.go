//go:build integration

package core

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestFreeze_PrimaryProcesses suspends processes with SIGSTOP to simulate a starved or paused machine.
func TestFreeze_PrimaryProcesses(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The steps wait for a whole lease. With an even shorter one, a busy machine could stretch the short freeze to it.
	s := harness.New(t, cluster.Options{HAProxy: true, TTL: 12 * time.Second})
	s.Step("agent frozen for longer than the TTL", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		old := s.WaitStable()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.Must(old.Freeze(s.Ctx, cluster.Agent))
		leaseEnd := cluster.Mono() + s.Options.TTL
		successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		if !old.Frozen() {
			s.Fatal("the agent did not stay frozen")
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the fencer to kill the old primary", func(context.Context) (bool, string) {
			late := cluster.Mono() > leaseEnd
			pid := old.PostmasterPID()
			if late && pid == server {
				s.Fatal("the old primary has outlived its lease")
			}
			return pid != server, fmt.Sprintf("postmaster %d", pid)
		}))
		s.WaitWritesOn(w, successor)
		s.Outage(w, fault)
		s.Must(old.Thaw(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
	s.Step("agent frozen for less than the TTL", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		old := s.WaitStable()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.Must(old.Freeze(s.Ctx, cluster.Agent))
		s.Must(s.Holds(s.Ctx, s.Options.TTL/5, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server && old.Frozen(), fmt.Sprint(old.PostmasterPID())
		}))
		s.Must(old.Thaw(s.Ctx))
		s.Must(s.Holds(s.Ctx, s.Options.TTL, "the primary is not restarted", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server, "PostgreSQL was restarted"
		}))
		s.Must(s.WaitRole(s.Ctx, old, "primary", harness.ShortTimeout))
		s.Outage(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("only the fencer frozen", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		old := s.WaitStable()
		frozen := old.FencerPID()
		fault := cluster.Mono()
		s.Must(old.Freeze(s.Ctx, cluster.Fencer))
		// A primary with an unresponsive fencer must either step down or replace the fencer. In both cases writes
		// resume.
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a new primary or a new fencer", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			if p != nil && p != old {
				return true, p.Name
			}
			now := old.FencerPID()
			return now != 0 && now != frozen, fmt.Sprintf("fencer %d", now)
		}))
		s.WaitWritable(w, old)
		s.Outage(w, fault)
		s.Must(old.Thaw(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
}
