//go:build integration

package integration

import (
	"context"
	"strconv"
	"strings"

	"github.com/pgha/pgha/test/cluster"
)

// hangPrimary freezes all PostgreSQL processes of the primary, waits until the agent reports it, and checks that no
// automatic failover follows if pgha.stall_timeout is turned off.
func (s *scenario) hangPrimary(w *cluster.Writer) (old *cluster.Member) {
	s.Helper()
	old = s.waitStable()
	s.setStallTimeout(0)
	s.must(old.Freeze(s.ctx, cluster.Server))
	s.waitRule(old, "leader.stalled")
	before := w.Ledger.Count()
	period := s.Options.TTL // an asynchronous failover waits for the lease
	if s.Options.Mode == cluster.Quorum {
		period /= 3
	}
	s.must(s.Holds(s.ctx, period, "no automatic failover",
		func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err != nil || strings.Contains(leader, old.Name), leader
		}))
	if now := w.Ledger.Count(); now != before || !old.Frozen() {
		s.Fatalf("PostgreSQL on %s is not frozen: %d rows were written in the meantime", old.Name, now-before)
	}
	return old
}

// mostAdvanced returns the standby that has received the most WAL, or the last such standby in a tie. With synchronous
// replication the vote elects this standby regardless of the requested candidate, because it may hold the only copy of
// a committed row.
func (s *scenario) mostAdvanced(standbys []*cluster.Member) (best *cluster.Member) {
	s.Helper()
	limit := int64(-1)
	for _, m := range standbys {
		text, err := m.SQLOnce(s.ctx, "SELECT (pg_last_wal_receive_lsn() - '0/0')::bigint")
		s.must(err)
		received, err := strconv.ParseInt(text, 10, 64)
		s.must(err)
		if received >= limit {
			best, limit = m, received
		}
	}
	return best
}

// failoverFromHungServer returns a step that performs a manual failover from a hung primary and checks that the old
// primary rejoins.
func failoverFromHungServer(p lossPolicy) func(*scenario) {
	return func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		old := s.hangPrimary(w)
		candidate := s.mostAdvanced(s.Others(old))
		requestedAt := cluster.Mono()
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", candidate.Name, "--force")
		s.Log(out)
		s.must(err)
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
		s.waitWritesOn(w, candidate)
		s.Logf("writes resumed %s after the request", cluster.Mono()-requestedAt)
		s.must(old.Thaw(s.ctx))
		s.verify(p, fault, w, nil)
	}
}

// restartHungServer checks that a restart of a hung primary restores writes. The server has to be killed, so the
// synchronous standbys elect the next primary.
func restartHungServer(s *scenario) {
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	old := s.hangPrimary(w)
	server := old.PostmasterPID()
	out, err := s.Pghactl("restart", s.Options.Scope, old.Name, "--force")
	s.Log(out)
	s.must(err)
	next, err := s.WaitPrimary(s.ctx, promoteTimeout)
	s.must(err)
	s.waitWritesOn(w, next)
	if now := old.PostmasterPID(); now == server {
		s.Errorf("postmaster %d was not restarted", now)
	}
	s.must(old.Thaw(s.ctx))
	s.verify(noLoss, fault, w, nil)
}
