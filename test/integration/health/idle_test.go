//go:build integration

package health

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// A new server writes some WAL of its own, and each new position is published. Then the writes must end.
func TestIdle_NoWritesToEtcd(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const quiet = 35 * time.Second // longer than the interval of every frequent task
	o := cluster.Options{HAProxy: true}
	o.Parameters = map[string]any{"autovacuum": "off"}
	s := harness.New(t, o)
	s.WaitForVoters(2)
	last, since := int64(0), cluster.Mono()
	s.Must(s.WaitFor(s.Ctx, 4*time.Minute, "the writes to etcd to end", func(ctx context.Context) (bool, string) {
		revision, err := s.Etcd.Revision(ctx)
		if err != nil {
			return false, err.Error()
		}
		if revision != last {
			last, since = revision, cluster.Mono()
		}
		return cluster.Mono()-since >= quiet, fmt.Sprintf("revision %d for %s", revision, cluster.Mono()-since)
	}))
	s.WaitStable()
}
