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
	s := begin(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true, TTL: 8 * time.Second})
	s.chapter("primary isolated completely", func(s *story) { s.cutFromEveryone(tailLost) })
	s.chapter("primary cut off from etcd keeps its role in failsafe mode", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.Partition(s.ctx, cluster.FromEtcd))
		s.undisturbed(w, old, fault, 2*s.Options.TTL)
		s.ok(old.Heal(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("primary cut off from etcd is replaced without failsafe mode", func(s *story) {
		s.failsafeOff()
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.Partition(s.ctx, cluster.FromEtcd))
		successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		s.resumed(w, successor)
		s.outage(w, fault)
		s.ok(old.Heal(s.ctx))
		s.judge(tailLost, fault, w, witness)
	})
	s.chapter("primary cut off from the standbys keeps its role", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.Partition(s.ctx, cluster.FromMembers))
		s.staysPrimary(old, 2*s.Options.TTL)
		s.steady(w, fault)
		s.ok(old.Heal(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("standby isolated completely", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		standby := s.Others(primary)[0]
		fault := cluster.Mono()
		s.ok(standby.Partition(s.ctx, cluster.FromEveryone))
		s.ok(s.Holds(s.ctx, s.Options.TTL, "the standby is not promoted", func(ctx context.Context) (bool, string) {
			return standby.LocalCode(ctx, "/primary") != http.StatusOK, "it reports itself as primary"
		}))
		s.staysPrimary(primary, 0)
		s.steady(w, fault)
		s.ok(standby.Heal(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
}

// TestPartition_UserManagedSyncReplication partitions a primary whose synchronous_standby_names is set by the user.
func TestPartition_UserManagedSyncReplication(t *testing.T) {
	t.Parallel()
	o := durable(t)
	o.Network = cluster.Namespaces
	s := begin(t, o)
	s.chapter("the agent does not change synchronous_standby_names", func(s *story) {
		primary := s.settle()
		var err error
		shown := func(ctx context.Context) (bool, string) {
			var text string
			text, err = primary.SQL(ctx, "SHOW synchronous_standby_names")
			return err == nil && text == o.Parameters["synchronous_standby_names"], fmt.Sprint(text, err)
		}
		s.ok(s.Holds(s.ctx, 2*time.Second, "the user's synchronous_standby_names", func(ctx context.Context) (bool, string) {
			is, what := shown(ctx)
			return is || pgconn.Timeout(err), what
		}))
		s.ok(s.WaitFor(s.ctx, noticeTime, "the user's synchronous_standby_names", shown))
	})
	s.chapter("primary isolated completely", func(s *story) { s.cutFromEveryone(nothingLost) })
}

// isolatePrimary partitions the primary from all other hosts. Another member must take over, and by then the old
// primary must have stepped down based on its local clock alone.
func (s *story) cutFromEveryone(p promise) {
	s.Helper()
	w := s.load(cluster.WriterOptions{})
	witness := s.witness()
	old := s.settle()
	fault := cluster.Mono()
	s.ok(old.Partition(s.ctx, cluster.FromEveryone))
	successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
	s.ok(err)
	if code := old.LocalCode(s.ctx, "/primary"); code == http.StatusOK {
		s.Errorf("%s still reports itself as primary locally after %s was promoted", old.Name, successor.Name)
	}
	s.resumed(w, successor)
	s.outage(w, fault)
	s.ok(old.Heal(s.ctx))
	s.judge(p, fault, w, witness)
}
