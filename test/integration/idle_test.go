//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// A new server writes some WAL of its own, and each new position is published. Then the writes must end.
func TestIdle_NoWritesToEtcd(t *testing.T) {
	t.Parallel()
	const quiet = 35 * time.Second // longer than the interval of every frequent task
	o := cluster.Options{HAProxy: true}
	o.Parameters = map[string]any{"autovacuum": "off"}
	s := newScenario(t, o)
	s.waitVoters(2)
	last, since := int64(0), cluster.Mono()
	s.must(s.WaitFor(s.ctx, 4*time.Minute, "the writes to etcd to end", func(ctx context.Context) (bool, string) {
		revision, err := s.Etcd.Revision(ctx)
		if err != nil {
			return false, err.Error()
		}
		if revision != last {
			last, since = revision, cluster.Mono()
		}
		return cluster.Mono()-since >= quiet, fmt.Sprintf("revision %d for %s", revision, cluster.Mono()-since)
	}))
	s.waitStable()
}
