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
	s := begin(t, durable(t))
	for _, kinds := range []cluster.Kind{
		cluster.Postmaster,
		cluster.Server,
		cluster.Agent | cluster.Server,
		cluster.Fencer,
		cluster.Second,
		cluster.Fencers,
		cluster.Agent | cluster.Fencers,
		cluster.Agent | cluster.Fencers | cluster.Server,
		cluster.Node,
	} {
		s.chapter(fmt.Sprintf("kill -9 of %s", kinds), func(s *story) {
			w := s.load(cluster.WriterOptions{})
			witness := s.witness()
			old := s.settle()
			fault := cluster.Mono()
			s.ok(old.Kill9(s.ctx, kinds))
			if kinds&cluster.Server == 0 {
				// PostgreSQL is still running and needs an agent before the lease expires. Restart the agent, as a
				// service manager would.
				s.ok(old.Start())
			}
			if kinds&cluster.Agent == 0 || kinds&cluster.Server == 0 {
				s.stillServed(w, old)
			} else {
				successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
				s.ok(err)
				s.resumed(w, successor)
			}
			s.outage(w, fault)
			s.ok(old.PowerOn(s.ctx))
			s.judge(nothingLost, fault, w, witness)
			if kinds&cluster.Fencers != 0 && old.FencerPID() == 0 {
				s.Errorf("the fencer of %s was not restarted", old.Name)
			}
		})
	}
	s.chapter("kill -9 of a standby's node", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		victim := s.Others(primary)[0]
		fault := cluster.Mono()
		s.ok(victim.PowerOff(s.ctx))
		s.ok(w.WaitAcks(s.ctx, 100, noticeTime))
		s.steady(w, fault)
		s.ok(victim.PowerOn(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
}

// waitWritable waits until writes succeed again, whether on the same server, after its restart, or on a new primary.
func (s *story) stillServed(w *cluster.Writer, old *cluster.Member) {
	s.Helper()
	s.ok(w.WaitAcks(s.ctx, 100, promoteTime))
	_, err := s.WaitPrimary(s.ctx, promoteTime)
	s.ok(err)
	acks := w.Ledger.Acks()
	s.Logf("writes went to %s before the fault and to %s after it", old.PG(), acks[len(acks)-1].Server)
}

// TestKill_OrphanedBackendIsFenced kills the postmaster while the agent keeps running, and checks that the fencer kills
// a backend that would otherwise continue to write.
func TestKill_OrphanedBackendIsFenced(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{HAProxy: true})
	w := s.load(cluster.WriterOptions{})
	witness := s.witness()
	old := s.settle()
	_, err := old.SQL(s.ctx, "CREATE TABLE busy AS SELECT 0 AS n")
	s.ok(err)
	// An idle backend exits when it detects that the postmaster has died. A busy one does not.
	go func() { _, _ = old.SQL(s.ctx, "DO $$ BEGIN LOOP UPDATE busy SET n = n + 1; COMMIT; END LOOP; END $$") }()
	s.ok(s.WaitFor(s.ctx, noticeTime, "a backend to write in an endless loop", func(ctx context.Context) (bool, string) {
		n, err := old.SQL(ctx, "SELECT n > 10 FROM busy")
		return n == "t", fmt.Sprint(n, err)
	}))
	before, err := old.Processes(cluster.Backend)
	s.ok(err)
	fault := cluster.Mono()
	s.ok(old.Kill9(s.ctx, cluster.Postmaster))
	s.ok(s.WaitFor(s.ctx, noticeTime, "the orphaned backends to exit", func(context.Context) (bool, string) {
		alive := 0
		for _, p := range before {
			if p.Alive() {
				alive++
			}
		}
		return alive == 0, fmt.Sprintf("%d of %d alive", alive, len(before))
	}))
	s.stillServed(w, old)
	s.outage(w, fault)
	s.judge(tailLost, fault, w, witness)
}
