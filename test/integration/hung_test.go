//go:build integration

package integration

import (
	"context"
	"strconv"
	"strings"

	"github.com/pgha/pgha/test/cluster"
)

// hangs stops the primary's server, all of it, and waits until its agent says so: nothing more is done by itself.
func (s *story) hangs(w *cluster.Writer) (old *cluster.Member) {
	s.Helper()
	old = s.settle()
	s.ok(old.Freeze(s.ctx, cluster.Server))
	s.ok(s.WaitFor(s.ctx, noticeTime, "why to say that the server does not answer", func(ctx context.Context) (bool, string) {
		why := old.Why(ctx)
		return strings.Contains(why, "leader.unresponsive"), why
	}))
	before := w.Ledger.Count()
	// A takeover by votes would not take a third of a long lease, and one by time no more than a short one.
	s.ok(s.Holds(s.ctx, min(s.Options.TTL, longTTL/3), "nobody takes over from a server that may only be slow", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err != nil || strings.Contains(leader, old.Name), leader
	}))
	if now := w.Ledger.Count(); now != before || !old.Frozen() {
		s.Fatalf("the server of %s does not hang: %d rows were written meanwhile", old.Name, now-before)
	}
	return old
}

// furthest is the standby that received most, the last of those if several did. The votes give the lead to nobody
// else where commits wait for a standby, whoever was asked for: a row may be there alone.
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

// failoverFromAHungServer makes another member the leader by an operator's word, and has the old one back.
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
		s.Logf("writable again %s after the request", cluster.Mono()-asked)
		s.ok(old.Thaw(s.ctx))
		s.judge(p, fault, w, nil)
	}
}

// restartOfAHungServer makes the same member writable again.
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
