//go:build integration

package integration

import (
	"context"
	"strconv"
	"strings"

	"github.com/pgha/pgha/test/cluster"
)

// hangPrimary freezes all PostgreSQL processes of the primary, waits until the agent reports it, and checks that no
// automatic failover follows.
func (s *story) hangs(w *cluster.Writer) (old *cluster.Member) {
	s.Helper()
	old = s.settle()
	s.ok(old.Freeze(s.ctx, cluster.Server))
	s.ok(s.WaitFor(s.ctx, noticeTime, "the agent to report that PostgreSQL is unresponsive", func(ctx context.Context) (bool, string) {
		why := old.Why(ctx)
		return strings.Contains(why, "leader.unresponsive"), why
	}))
	before := w.Ledger.Count()
	// A quorum failover would happen within a third of a long TTL, and a failover by lease expiry within one short TTL.
	s.ok(s.Holds(s.ctx, min(s.Options.TTL, longTTL/3), "no failover from a server that may only be slow", func(ctx context.Context) (bool, string) {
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
func (s *story) furthest(standbys []*cluster.Member) (best *cluster.Member) {
	s.Helper()
	most := int64(-1)
	for _, m := range standbys {
		text, err := m.SQL(s.ctx, "SELECT (pg_last_wal_receive_lsn() - '0/0')::bigint")
		s.ok(err)
		received, err := strconv.ParseInt(text, 10, 64)
		s.ok(err)
		if received >= most {
			best, most = m, received
		}
	}
	return best
}

// failoverFromHungServer returns a step that performs a manual failover from a hung primary and checks that the old
// primary rejoins.
func failoverFromAHungServer(p promise) func(*story) {
	return func(s *story) {
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		old := s.hangs(w)
		candidate := s.furthest(s.Others(old))
		asked := cluster.Mono()
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", candidate.Name, "--force")
		s.Log(out)
		s.ok(err)
		s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
		s.resumed(w, candidate)
		s.Logf("writes resumed %s after the request", cluster.Mono()-asked)
		s.ok(old.Thaw(s.ctx))
		s.judge(p, fault, w, nil)
	}
}

// restartHungServer checks that a restart makes a hung primary writable again.
func restartOfAHungServer(s *story) {
	w := s.load(cluster.WriterOptions{})
	fault := cluster.Mono()
	old := s.hangs(w)
	server := old.PostmasterPID()
	out, err := s.Pghactl("restart", s.Options.Scope, old.Name, "--force")
	s.Log(out)
	s.ok(err)
	s.resumed(w, old)
	if now := old.PostmasterPID(); now == server {
		s.Errorf("postmaster %d was not restarted", now)
	}
	s.ok(old.Thaw(s.ctx))
	s.judge(nothingLost, fault, w, nil)
}
