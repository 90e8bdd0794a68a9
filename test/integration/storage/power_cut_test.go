//go:build integration

package storage

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPowerCut_LosesNoAcknowledgedRow checks that the default cluster recovers automatically, and with every
// acknowledged row, when hosts lose their unflushed data.
func TestPowerCut_LosesNoAcknowledgedRow(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Network:     cluster.Namespaces,
		Disks:       []string{"a", "b", "c"},
		HAProxy:     true,
		PostgresBin: pgtest.Installed(t), // the fast replacement for initdb does not flush
	})
	s.Step("the primary", func(s *harness.Scenario) {
		checkPowerCut(s, func(w *cluster.Writer, old *cluster.Member) {
			s.Must(s.PowerCut(s.Ctx, old))
			successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
			s.Must(err)
			s.WaitWritesOn(w, successor)
			s.Must(old.PowerOn(s.Ctx))
		})
	})
	s.Step("all hosts", func(s *harness.Scenario) {
		checkPowerCut(s, func(*cluster.Writer, *cluster.Member) {
			s.Must(s.PowerCut(s.Ctx, s.Members...))
			s.Must(s.Repair(s.Ctx))
		})
	})
}

// checkPowerCut calls cycle under write load. Afterwards all members must rejoin, and no row may be missing.
func checkPowerCut(s *harness.Scenario, cycle func(w *cluster.Writer, primary *cluster.Member)) {
	s.Helper()
	s.WaitForVoters(2)
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	primary := s.WaitStable()
	fault := cluster.Mono()
	cycle(w, primary)
	// A restarted etcd renews all leases, so the former leader key can last for another TTL.
	primary, err := s.WaitHealthy(s.Ctx, len(s.Members)-1, s.Options.TTL+harness.RecoveryTimeout)
	s.Must(err)
	s.WaitWritesOn(w, primary)
	s.Outage(w, fault)
	s.CheckLedger(harness.NoLoss, fault, w, witness)
}
