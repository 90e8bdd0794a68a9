//go:build integration

package search

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestBootstrap_RandomPowerLoss powers nodes off at random times during the bootstrap.
func TestBootstrap_RandomPowerLoss(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	// With a long TTL, the later rounds could all fall into the wait for the first victim's lease.
	s := harness.New(t, cluster.Options{PostgresBin: pgtest.Installed(t), Idle: true, TTL: 5 * time.Second})
	s.Must(s.StartAll())
	for round := range 4 {
		victim := s.Members[random.IntN(len(s.Members))]
		after := time.Duration(random.IntN(2500)) * time.Millisecond
		s.Must(s.Holds(s.Ctx, after, "all agents keep running", func(context.Context) (bool, string) {
			for _, m := range s.Members {
				if !m.Running() {
					return false, fmt.Sprintf("the agent of %s exited unexpectedly", m.Name)
				}
			}
			return true, ""
		}))
		t.Logf("round %d: powered off %s after %s", round, victim.Name, after)
		s.Must(victim.Crash(s.Ctx))
		s.Must(victim.PowerOn(s.Ctx))
	}
	s.WaitStable()
	s.CheckSystemID()
}
