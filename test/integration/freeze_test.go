//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestFreeze_PrimaryProcesses suspends processes with SIGSTOP to simulate a starved or paused machine.
func TestFreeze_PrimaryProcesses(t *testing.T) {
	t.Parallel()
	o := durable(t)
	// one step freezes the agent for part of the TTL, and a busy machine must not stretch that to a full TTL
	o.TTL = 12 * time.Second
	s := begin(t, o)
	s.chapter("agent frozen for longer than the TTL", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.ok(old.Freeze(s.ctx, cluster.Agent))
		successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		if !old.Frozen() {
			s.Fatal("the agent did not stay frozen")
		}
		s.ok(s.WaitFor(s.ctx, noticeTime, "the fencer to kill the old primary", func(context.Context) (bool, string) {
			pid := old.PostmasterPID()
			return pid != server, fmt.Sprintf("postmaster %d", pid)
		}))
		s.resumed(w, successor)
		s.outage(w, fault)
		s.ok(old.Thaw(s.ctx))
		s.judge(nothingLost, fault, w, witness)
	})
	s.chapter("agent frozen for less than the TTL", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.ok(old.Freeze(s.ctx, cluster.Agent))
		s.ok(s.Holds(s.ctx, s.Options.TTL/5, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server && old.Frozen(), fmt.Sprint(old.PostmasterPID())
		}))
		s.ok(old.Thaw(s.ctx))
		s.ok(s.Holds(s.ctx, s.Options.TTL, "the primary is not restarted", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server, "PostgreSQL was restarted"
		}))
		s.ok(s.WaitRole(s.ctx, old, "primary", noticeTime))
		s.outage(w, fault)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("whole node frozen", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.Freeze(s.ctx, cluster.Node))
		successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		s.resumed(w, successor)
		s.outage(w, fault)
		if !old.Frozen() {
			s.Fatal("the node did not stay frozen")
		}
		s.ok(old.Thaw(s.ctx))
		s.judge(nothingLost, fault, w, witness)
	})
	s.chapter("only the fencer frozen", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.Freeze(s.ctx, cluster.Fencer))
		// A primary with an unresponsive fencer must either step down or replace the fencer. In both cases writes
		// resume.
		s.ok(s.WaitFor(s.ctx, promoteTime, "a new primary or a new fencer", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			if p != nil && p != old {
				return true, p.Name
			}
			return !old.Frozen(), "neither"
		}))
		s.stillServed(w, old)
		s.outage(w, fault)
		s.ok(old.Thaw(s.ctx))
		s.judge(nothingLost, fault, w, witness)
	})
}

// TestHungServer_RequiresOperator checks that there is no automatic failover from a hung server, which cannot be
// distinguished from a busy one, and that an operator can recover from it.
func TestHungServer_RequiresOperator(t *testing.T) {
	t.Parallel()
	s := begin(t, durable(t))
	s.chapter("manual failover", failoverFromAHungServer(tailLost))
	s.chapter("manual restart", restartOfAHungServer)
}
