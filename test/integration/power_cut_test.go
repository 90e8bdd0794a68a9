//go:build integration

package integration

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestPowerCut_LosesNoAcknowledgedRow checks that the default cluster recovers automatically, and with every
// acknowledged row, when hosts lose their unflushed data.
func TestPowerCut_LosesNoAcknowledgedRow(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Network:     cluster.Namespaces,
		Disks:       []string{"a", "b", "c"},
		HAProxy:     true,
		PostgresBin: pgtest.Installed(t), // the fast replacement for initdb does not flush
	})
	s.step("the primary", func(s *scenario) {
		s.checkPowerCut(func(w *cluster.Writer, old *cluster.Member) {
			s.must(s.PowerCut(s.ctx, old))
			successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
			s.must(err)
			s.waitWritesOn(w, successor)
			s.must(old.PowerOn(s.ctx))
		})
	})
	s.step("all hosts", func(s *scenario) {
		s.checkPowerCut(func(*cluster.Writer, *cluster.Member) {
			s.must(s.PowerCut(s.ctx, s.Members...))
			s.must(s.Repair(s.ctx))
		})
	})
}

// checkPowerCut calls cycle under write load. Afterwards all members must rejoin, and no row may be missing.
func (s *scenario) checkPowerCut(cycle func(w *cluster.Writer, primary *cluster.Member)) {
	s.Helper()
	s.waitVoters(2)
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	primary := s.waitStable()
	fault := cluster.Mono()
	cycle(w, primary)
	// A restarted etcd renews all leases, so the former leader key can last for another TTL.
	primary, err := s.WaitHealthy(s.ctx, len(s.Members)-1, s.Options.TTL+recoveryTimeout)
	s.must(err)
	s.waitWritesOn(w, primary)
	s.outage(w, fault)
	s.verify(noLoss, fault, w, witness)
}
