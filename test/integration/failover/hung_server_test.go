//go:build integration

package failover

import (
	"context"
	"strings"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// hangPrimary freezes all PostgreSQL processes of the primary, waits until the agent reports it, and checks that no
// automatic failover follows if pgha.stall_timeout is turned off.
func hangPrimary(s *harness.Scenario, w *cluster.Writer) (old *cluster.Member) {
	s.Helper()
	old = s.WaitStable()
	s.SetStallTimeout(0)
	s.Must(old.Freeze(s.Ctx, cluster.Server))
	s.WaitRule(old, "leader.stalled")
	before := w.Ledger.Count()
	period := s.Options.TTL // an asynchronous failover waits for the lease
	if s.Options.Mode == cluster.Quorum {
		period /= 3
	}
	s.Must(s.Holds(s.Ctx, period, "no automatic failover",
		func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err != nil || strings.Contains(leader, old.Name), leader
		}))
	if now := w.Ledger.Count(); now != before || !old.Frozen() {
		s.Fatalf("PostgreSQL on %s is not frozen: %d rows were written in the meantime", old.Name, now-before)
	}
	return old
}

// failoverFromHungServer returns a step that performs a manual failover from a hung primary and checks that the old
// primary rejoins.
func failoverFromHungServer(p harness.LossPolicy) func(*harness.Scenario) {
	return func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		old := hangPrimary(s, w)
		candidate := s.MostAdvanced(s.Others(old))
		requestedAt := cluster.Mono()
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", candidate.Name, "--force")
		s.Log(out)
		s.Must(err)
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
		s.WaitWritesOn(w, candidate)
		s.Logf("writes resumed %s after the request", cluster.Mono()-requestedAt)
		s.Must(old.Thaw(s.Ctx))
		s.CheckLedger(p, fault, w, nil)
	}
}

// restartHungServer checks that a restart of a hung primary restores writes. The server has to be killed, so the
// synchronous standbys elect the next primary.
func restartHungServer(s *harness.Scenario) {
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	old := hangPrimary(s, w)
	server := old.PostmasterPID()
	out, err := s.Pghactl("restart", s.Options.Scope, old.Name, "--force")
	s.Log(out)
	s.Must(err)
	next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout)
	s.Must(err)
	s.WaitWritesOn(w, next)
	if now := old.PostmasterPID(); now == server {
		s.Errorf("postmaster %d was not restarted", now)
	}
	s.Must(old.Thaw(s.Ctx))
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}
