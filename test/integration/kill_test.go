//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// allButEtcd selects a host's processes for faults of several members that the consensus store must survive.
const allButEtcd = cluster.Node &^ cluster.EtcdProcess

// killAllButEtcd is like Crash, but the hosts' etcd members keep running.
func (s *scenario) killAllButEtcd(members ...*cluster.Member) {
	s.Helper()
	for _, m := range members {
		s.must(m.Freeze(s.ctx, allButEtcd)) // so that no process reacts to the death of another
		s.must(m.Kill9(s.ctx, allButEtcd))
		s.must(m.Thaw(s.ctx))
	}
}

// TestKill_PrimaryProcesses kills the processes on the primary's node, individually and in combination. The cluster
// must neither lose a commit nor wait for the lease to expire.
func TestKill_PrimaryProcesses(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.step("kill -9 of the postmaster leaves no backend", killPostmasterOfBusyBackend)
	for _, kinds := range []cluster.Kind{
		cluster.Server,
		cluster.Agent | cluster.Server,
		cluster.Fencer,
		cluster.BackupFencer,
		cluster.Fencers,
		cluster.Agent | cluster.Fencers,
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
			s.checkShortOutage(w, fault)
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
		s.must(victim.Crash(s.ctx))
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

// killPostmasterOfBusyBackend checks that the fencer kills a backend that would otherwise continue to write.
func killPostmasterOfBusyBackend(s *scenario) {
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	_, err := old.SQLOnce(s.ctx, "CREATE TABLE busy AS SELECT 0 AS n")
	s.must(err)
	// A backend detects the postmaster's death only while it waits, for its client or for a standby.
	const loop = `DO $$ BEGIN LOOP
		SET LOCAL synchronous_commit = local; UPDATE busy SET n = n + 1; COMMIT;
	END LOOP; END $$`
	go func() { _, _ = old.SQLOnce(s.ctx, loop) }()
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
	s.checkShortOutage(w, fault)
	s.verify(noLoss, fault, w, witness)
}
