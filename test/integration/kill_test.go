//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestKill_PrimaryProcesses kills the processes on the primary's node, individually and in combination, in a
// synchronous cluster that must not lose any commit.
func TestKill_PrimaryProcesses(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	for _, kinds := range []cluster.Kind{
		cluster.Postmaster,
		cluster.Server,
		cluster.Agent | cluster.Server,
		cluster.Fencer,
		cluster.BackupFencer,
		cluster.Fencers,
		cluster.Agent | cluster.Fencers,
		cluster.Agent | cluster.Fencers | cluster.Server,
		cluster.Node,
	} {
		s.step(fmt.Sprintf("kill -9 of %s", kinds), func(s *scenario) {
			w := s.startWriter(cluster.WriterOptions{})
			witness := s.startWitness()
			old := s.waitStable()
			fault := cluster.Mono()
			s.must(old.Kill9(s.ctx, kinds))
			if kinds&cluster.Server == 0 {
				// PostgreSQL is still running and needs an agent before the lease expires. Restart the agent, as a
				// service manager would.
				s.must(old.Start())
			}
			if kinds&cluster.Agent == 0 || kinds&cluster.Server == 0 {
				s.waitWritable(w, old)
			} else {
				successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
				s.must(err)
				s.waitWritesOn(w, successor)
			}
			s.outage(w, fault)
			s.must(old.PowerOn(s.ctx))
			s.verify(noLoss, fault, w, witness)
			if kinds&cluster.Fencers != 0 && old.FencerPID() == 0 {
				s.Errorf("the fencer of %s was not restarted", old.Name)
			}
		})
	}
	s.step("kill -9 of a standby's node", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		victim := s.Others(primary)[0]
		fault := cluster.Mono()
		s.must(victim.PowerOff(s.ctx))
		s.must(w.WaitAcks(s.ctx, 100, shortTimeout))
		s.checkSameServer(w, fault)
		s.must(victim.PowerOn(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
}

// waitWritable waits until writes succeed again, whether on the same server, after its restart, or on a new primary.
func (s *scenario) waitWritable(w *cluster.Writer, old *cluster.Member) {
	s.Helper()
	s.must(w.WaitAcks(s.ctx, 100, promoteTimeout))
	_, err := s.WaitPrimary(s.ctx, promoteTimeout)
	s.must(err)
	acks := w.Ledger.Acks()
	s.Logf("writes went to %s before the fault and to %s after it", old.PG(), acks[len(acks)-1].Server)
}

// TestKill_OrphanedBackendIsFenced kills the postmaster while the agent keeps running, and checks that the fencer kills
// a backend that would otherwise continue to write.
func TestKill_OrphanedBackendIsFenced(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	_, err := old.SQL(s.ctx, "CREATE TABLE busy AS SELECT 0 AS n")
	s.must(err)
	// An idle backend exits when it detects that the postmaster has died. A busy one does not.
	go func() { _, _ = old.SQL(s.ctx, "DO $$ BEGIN LOOP UPDATE busy SET n = n + 1; COMMIT; END LOOP; END $$") }()
	s.must(s.WaitFor(s.ctx, shortTimeout, "a backend to write in an endless loop", func(ctx context.Context) (bool, string) {
		n, err := old.SQL(ctx, "SELECT n > 10 FROM busy")
		return n == "t", fmt.Sprint(n, err)
	}))
	before, err := old.Processes(cluster.Backend)
	s.must(err)
	fault := cluster.Mono()
	s.must(old.Kill9(s.ctx, cluster.Postmaster))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the orphaned backends to exit", func(context.Context) (bool, string) {
		alive := 0
		for _, p := range before {
			if p.Alive() {
				alive++
			}
		}
		return alive == 0, fmt.Sprintf("%d of %d alive", alive, len(before))
	}))
	s.waitWritable(w, old)
	s.outage(w, fault)
	s.verify(tailLoss, fault, w, witness)
}
