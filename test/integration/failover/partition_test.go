//go:build integration

package failover

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPartition_UserManagedSyncReplication partitions a primary whose synchronous_standby_names is set by the user.
func TestPartition_UserManagedSyncReplication(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, Mode: cluster.AnyOne,
		TTL: 8 * time.Second, // the failover waits for the lease
	})
	s.Step("the agent does not change synchronous_standby_names", func(s *harness.Scenario) {
		primary := s.WaitStable()
		var err error
		shown := func(ctx context.Context) (bool, string) {
			var text string
			text, err = primary.SQL(ctx, "SHOW synchronous_standby_names")
			return err == nil && text == "ANY 1 (a, b, c)", fmt.Sprint(text, err)
		}
		s.Must(s.Holds(s.Ctx, 2*time.Second, "the user's synchronous_standby_names", func(ctx context.Context) (bool, string) {
			is, what := shown(ctx)
			return is || pgconn.Timeout(err), what
		}))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the user's synchronous_standby_names", shown))
	})
	s.Step("primary isolated completely", func(s *harness.Scenario) { s.IsolatePrimary(harness.NoLoss) })
}
