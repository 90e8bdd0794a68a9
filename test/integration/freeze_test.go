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
	// The steps wait for a whole lease. With an even shorter one, a busy machine could stretch the short freeze to it.
	s := newScenario(t, cluster.Options{HAProxy: true, TTL: 12 * time.Second})
	s.step("agent frozen for longer than the TTL", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		old := s.waitStable()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.must(old.Freeze(s.ctx, cluster.Agent))
		leaseEnd := cluster.Mono() + s.Options.TTL
		successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		if !old.Frozen() {
			s.Fatal("the agent did not stay frozen")
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "the fencer to kill the old primary", func(context.Context) (bool, string) {
			late := cluster.Mono() > leaseEnd
			pid := old.PostmasterPID()
			if late && pid == server {
				s.Fatal("the old primary has outlived its lease")
			}
			return pid != server, fmt.Sprintf("postmaster %d", pid)
		}))
		s.waitWritesOn(w, successor)
		s.outage(w, fault)
		s.must(old.Thaw(s.ctx))
		s.verify(noLoss, fault, w, witness)
	})
	s.step("agent frozen for less than the TTL", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		server := old.PostmasterPID()
		fault := cluster.Mono()
		s.must(old.Freeze(s.ctx, cluster.Agent))
		s.must(s.Holds(s.ctx, s.Options.TTL/5, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server && old.Frozen(), fmt.Sprint(old.PostmasterPID())
		}))
		s.must(old.Thaw(s.ctx))
		s.must(s.Holds(s.ctx, s.Options.TTL, "the primary is not restarted", func(context.Context) (bool, string) {
			return old.PostmasterPID() == server, "PostgreSQL was restarted"
		}))
		s.must(s.WaitRole(s.ctx, old, "primary", shortTimeout))
		s.outage(w, fault)
		s.verify(noLoss, fault, w, nil)
	})
	s.step("only the fencer frozen", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		old := s.waitStable()
		frozen := old.FencerPID()
		fault := cluster.Mono()
		s.must(old.Freeze(s.ctx, cluster.Fencer))
		// A primary with an unresponsive fencer must either step down or replace the fencer. In both cases writes
		// resume.
		s.must(s.WaitFor(s.ctx, promoteTimeout, "a new primary or a new fencer", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			if p != nil && p != old {
				return true, p.Name
			}
			now := old.FencerPID()
			return now != 0 && now != frozen, fmt.Sprintf("fencer %d", now)
		}))
		s.waitWritable(w, old)
		s.outage(w, fault)
		s.must(old.Thaw(s.ctx))
		s.verify(noLoss, fault, w, witness)
	})
}

// With pgha.stall_timeout turned off, there is no automatic failover from a hung server, but an operator can recover from it.
func TestHungServer_RequiresOperator(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.step("manual failover", failoverFromHungServer(noLoss))
	s.step("manual restart", restartHungServer)
	s.disableSynchronousMode(s.waitStable())
	s.step("manual failover in asynchronous mode", failoverFromHungServer(tailLoss))
}
