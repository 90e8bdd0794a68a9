//go:build integration

package core

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPartition_AsynchronousMode partitions a primary that is fenced only by its lease deadline.
func TestPartition_AsynchronousMode(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, Mode: cluster.Asynchronous,
		TTL: 8 * time.Second, // every step waits for a lease
	})
	s.Step("primary isolated completely", func(s *harness.Scenario) { s.IsolatePrimary(harness.TailLoss) })
	s.Step("primary cut off from etcd keeps its role in failsafe mode", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		old := s.WaitStable()
		fault := cluster.Mono()
		s.Must(old.Partition(s.Ctx, cluster.FromEtcd))
		s.CheckUndisturbed(w, old, fault, 2*s.Options.TTL)
		s.Must(old.Heal(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("primary cut off from etcd is replaced without failsafe mode", func(s *harness.Scenario) {
		s.DisableFailsafe()
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		old := s.WaitStable()
		fault := cluster.Mono()
		s.Must(old.Partition(s.Ctx, cluster.FromEtcd))
		successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.WaitWritesOn(w, successor)
		s.Outage(w, fault)
		s.Must(old.Heal(s.Ctx))
		s.CheckLedger(harness.TailLoss, fault, w, witness)
	})
	s.Step("primary cut off from the standbys keeps its role", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		old := s.WaitStable()
		fault := cluster.Mono()
		s.Must(old.Partition(s.Ctx, cluster.FromMembers))
		s.CheckStaysPrimary(old, 2*s.Options.TTL)
		s.CheckSameServer(w, fault)
		s.Must(old.Heal(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("standby isolated completely", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		standby := s.Others(primary)[0]
		fault := cluster.Mono()
		s.Must(standby.Partition(s.Ctx, cluster.FromEveryone))
		s.Must(s.Holds(s.Ctx, s.Options.TTL, "the standby is not promoted", func(ctx context.Context) (bool, string) {
			return standby.LocalCode(ctx, "/primary") != http.StatusOK, "it reports itself as primary"
		}))
		s.CheckStaysPrimary(primary, 0)
		s.CheckSameServer(w, fault)
		s.Must(standby.Heal(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}
