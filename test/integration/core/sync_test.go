//go:build integration

package core

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func cutOff(from cluster.From) harness.FaultFunc {
	return func(m *cluster.Member, ctx context.Context) error { return m.Partition(ctx, from) }
}

func TestQuorumFailover_NotForIsolatedVoter(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	w := s.NewWriter(cluster.WriterOptions{})
	primary := s.WaitStable()
	voter := s.Others(primary)[0]
	fault := cluster.Mono()
	s.Must(voter.Partition(s.Ctx, cluster.FromEveryone))
	s.CheckStaysPrimary(primary, s.Options.TTL/3)
	s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
	s.CheckShortOutage(w, fault)
	s.Must(voter.Heal(s.Ctx))
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// TestQuorumFailover_Faults checks that in quorum mode the standbys replace a failed primary without waiting for its
// lease to expire.
func TestQuorumFailover_Faults(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	// A vote against the leader must survive the restart, but must not block the voter forever.
	s.Step("a lone voter follows the leader again after its agent restarts", func(s *harness.Scenario) {
		s.WaitForVoters(2)
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		fault := cluster.Mono()
		lone := s.Others(primary)[0]
		other := s.Others(primary)[1]
		// With the other voter down, this one can never reach a quorum.
		s.KillAllButEtcd(other)
		s.Must(primary.Freeze(s.Ctx, cluster.Node))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the voter to detect the loss of the leader", func(ctx context.Context) (bool, string) {
			resp, err := lone.HTTP(ctx, http.MethodGet, "/patroni", nil)
			return err == nil && strings.Contains(resp.Body, "lost_leader"), fmt.Sprint(resp, err)
		}))
		s.Must(lone.Kill9(s.Ctx, cluster.Agent))
		s.Must(lone.Start())
		s.Must(primary.Thaw(s.Ctx))
		s.Must(other.PowerOn(s.Ctx))
		s.Must(w.WaitAcks(s.Ctx, 25, harness.PromoteTimeout))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("the primary is isolated completely", func(s *harness.Scenario) {
		s.CheckQuorumFailover(cutOff(cluster.FromEveryone), (*cluster.Member).Heal)
	})
	s.Step("the primary is cut off from its standbys only", func(s *harness.Scenario) {
		s.CheckQuorumFailover(cutOff(cluster.FromMembers), (*cluster.Member).Heal)
	})
	s.Step("the primary's node is frozen and later resumes", func(s *harness.Scenario) {
		s.CheckQuorumFailover(func(m *cluster.Member, ctx context.Context) error { return m.Freeze(ctx, cluster.Node) },
			(*cluster.Member).Thaw)
	})
}

// TestFailsafe_EtcdOutage stops etcd in a cluster whose members promise the primary not to compete for the leader key.
func TestFailsafe_EtcdOutage(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true,
		TTL: 7 * time.Second, // the outages last for several leases
	})
	s.Step("the store is down for several TTLs and all members are reachable", func(s *harness.Scenario) {
		s.WaitFailsafeMembers(len(s.Members))
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		old := s.WaitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.Ctx)
		s.Must(err)
		outage := 2 * s.Options.TTL
		if !s.Options.Etcd.IsEtcd() { // long enough for several timers of the observers to start again
			outage *= 3
		}
		s.CheckUndisturbed(w, old, fault, outage)
		s.Must(s.Etcd.Restore(s.Ctx))
		s.CheckUndisturbed(w, old, fault, s.Options.TTL)
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
	s.Step("the primary is demoted when etcd is down and a member is unreachable", func(s *harness.Scenario) {
		s.WaitFailsafeMembers(len(s.Members))
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		primary := s.WaitStable()
		missing := s.Others(primary)[0]
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.Ctx)
		s.Must(err)
		s.Must(missing.Partition(s.Ctx, cluster.FromEveryone))
		gone := cluster.Mono()
		s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the primary to step down", func(ctx context.Context) (bool, string) {
			code := primary.Code(ctx, "/primary")
			return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
		}))
		s.CheckNoWritesAfter(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.Must(missing.Heal(s.Ctx))
		s.Must(s.Etcd.Restore(s.Ctx))
		s.WaitStable()
		s.Must(w.WaitAcks(s.Ctx, 25, harness.PromoteTimeout))
		s.Outage(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
}
