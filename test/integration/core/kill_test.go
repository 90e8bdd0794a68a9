//go:build integration

package core

import (
	"context"
	"fmt"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestKill_PrimaryProcesses kills the processes on the primary's node, individually and in combination. The cluster
// must neither lose a commit nor wait for the lease to expire.
func TestKill_PrimaryProcesses(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Step("kill -9 of the postmaster leaves no backend", killPostmasterOfBusyBackend)
	for _, kinds := range []cluster.Kind{
		cluster.Server,
		cluster.Agent | cluster.Server,
		cluster.Fencer,
		cluster.BackupFencer,
		cluster.Fencers,
		cluster.Agent | cluster.Fencers,
		cluster.Node,
	} {
		s.Step(fmt.Sprintf("kill -9 of %s", kinds), func(s *harness.Scenario) {
			w := s.NewWriter(cluster.WriterOptions{})
			witness := s.NewWitness()
			old := s.WaitStable()
			fault := cluster.Mono()
			s.Must(old.Kill9(s.Ctx, kinds))
			if kinds&cluster.Server == 0 {
				// PostgreSQL is still running and needs an agent before the lease expires. Restart the agent, as a
				// service manager would.
				s.Must(old.Start())
			}
			if kinds&cluster.Agent == 0 || kinds&cluster.Server == 0 {
				s.WaitWritable(w, old)
			} else {
				successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
				s.Must(err)
				s.WaitWritesOn(w, successor)
			}
			s.CheckShortOutage(w, fault)
			s.Must(old.PowerOn(s.Ctx))
			s.CheckLedger(harness.NoLoss, fault, w, witness)
			if kinds&cluster.Fencers != 0 && old.FencerPID() == 0 {
				s.Errorf("the fencer of %s was not restarted", old.Name)
			}
		})
	}
	s.Step("kill -9 of a standby's node", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		victim := s.Others(primary)[0]
		fault := cluster.Mono()
		s.Must(victim.Crash(s.Ctx))
		s.Must(w.WaitAcks(s.Ctx, 100, harness.ShortTimeout))
		s.CheckSameServer(w, fault)
		s.Must(victim.PowerOn(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}

// killPostmasterOfBusyBackend checks that the fencer kills a backend that would otherwise continue to write.
func killPostmasterOfBusyBackend(s *harness.Scenario) {
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	old := s.WaitStable()
	_, err := old.SQLOnce(s.Ctx, "CREATE TABLE busy AS SELECT 0 AS n")
	s.Must(err)
	// A backend detects the postmaster's death only while it waits, for its client or for a standby.
	const loop = `DO $$ BEGIN LOOP
		SET LOCAL synchronous_commit = local; UPDATE busy SET n = n + 1; COMMIT;
	END LOOP; END $$`
	go func() { _, _ = old.SQLOnce(s.Ctx, loop) }()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a backend to write in an endless loop", func(ctx context.Context) (bool, string) {
		n, err := old.SQL(ctx, "SELECT n > 10 FROM busy")
		return n == "t", fmt.Sprint(n, err)
	}))
	before, err := old.Processes(cluster.Backend)
	s.Must(err)
	fault := cluster.Mono()
	s.Must(old.Kill9(s.Ctx, cluster.Postmaster))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the orphaned backends to exit", func(context.Context) (bool, string) {
		alive := 0
		for _, p := range before {
			if p.Alive() {
				alive++
			}
		}
		return alive == 0, fmt.Sprintf("%d of %d alive", alive, len(before))
	}))
	s.WaitWritable(w, old)
	s.CheckShortOutage(w, fault)
	s.CheckLedger(harness.NoLoss, fault, w, witness)
}
