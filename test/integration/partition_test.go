//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
)

// TestPartition_AsynchronousMode partitions a primary that is fenced only by its lease deadline.
func TestPartition_AsynchronousMode(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, Mode: cluster.Asynchronous,
		TTL: 8 * time.Second, // every step waits for a lease
	})
	s.step("primary isolated completely", func(s *scenario) { s.isolatePrimary(tailLoss) })
	s.step("primary cut off from etcd keeps its role in failsafe mode", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		fault := cluster.Mono()
		s.must(old.Partition(s.ctx, cluster.FromEtcd))
		s.checkUndisturbed(w, old, fault, 2*s.Options.TTL)
		s.must(old.Heal(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
	s.step("primary cut off from etcd is replaced without failsafe mode", func(s *scenario) {
		s.disableFailsafe()
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		old := s.waitStable()
		fault := cluster.Mono()
		s.must(old.Partition(s.ctx, cluster.FromEtcd))
		successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.waitWritesOn(w, successor)
		s.outage(w, fault)
		s.must(old.Heal(s.ctx))
		s.verify(tailLoss, fault, w, witness)
	})
	s.step("primary cut off from the standbys keeps its role", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		fault := cluster.Mono()
		s.must(old.Partition(s.ctx, cluster.FromMembers))
		s.checkStaysPrimary(old, 2*s.Options.TTL)
		s.checkSameServer(w, fault)
		s.must(old.Heal(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
	s.step("standby isolated completely", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		standby := s.Others(primary)[0]
		fault := cluster.Mono()
		s.must(standby.Partition(s.ctx, cluster.FromEveryone))
		s.must(s.Holds(s.ctx, s.Options.TTL, "the standby is not promoted", func(ctx context.Context) (bool, string) {
			return standby.LocalCode(ctx, "/primary") != http.StatusOK, "it reports itself as primary"
		}))
		s.checkStaysPrimary(primary, 0)
		s.checkSameServer(w, fault)
		s.must(standby.Heal(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
}

// TestPartition_UserManagedSyncReplication partitions a primary whose synchronous_standby_names is set by the user.
func TestPartition_UserManagedSyncReplication(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, Mode: cluster.AnyOne,
		TTL: 8 * time.Second, // the failover waits for the lease
	})
	s.step("the agent does not change synchronous_standby_names", func(s *scenario) {
		primary := s.waitStable()
		var err error
		shown := func(ctx context.Context) (bool, string) {
			var text string
			text, err = primary.SQL(ctx, "SHOW synchronous_standby_names")
			return err == nil && text == "ANY 1 (a, b, c)", fmt.Sprint(text, err)
		}
		s.must(s.Holds(s.ctx, 2*time.Second, "the user's synchronous_standby_names", func(ctx context.Context) (bool, string) {
			is, what := shown(ctx)
			return is || pgconn.Timeout(err), what
		}))
		s.must(s.WaitFor(s.ctx, shortTimeout, "the user's synchronous_standby_names", shown))
	})
	s.step("primary isolated completely", func(s *scenario) { s.isolatePrimary(noLoss) })
}

// isolatePrimary partitions the primary from all other hosts. Another member must take over, and by then the old
// primary must have stepped down based on its local clock alone.
func (s *scenario) isolatePrimary(p lossPolicy) {
	s.Helper()
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	fault := cluster.Mono()
	s.must(old.Partition(s.ctx, cluster.FromEveryone))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	if code := old.LocalCode(s.ctx, "/primary"); code == http.StatusOK {
		s.Errorf("%s still reports itself as primary locally after %s was promoted", old.Name, successor.Name)
	}
	s.waitWritesOn(w, successor)
	s.outage(w, fault)
	s.must(old.Heal(s.ctx))
	s.verify(p, fault, w, witness)
}
