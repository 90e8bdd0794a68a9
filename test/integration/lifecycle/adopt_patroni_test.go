//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestAdopt_PrimaryOfPausedPatroni starts an agent in place of a Patroni that was stopped while paused and left its
// primary running.
func TestAdopt_PrimaryOfPausedPatroni(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The second step waits for Patroni's lease to expire.
	s := harness.New(t, cluster.Options{PatroniConfig: true, TTL: 20 * time.Second, LoopWait: 2 * time.Second})
	s.Step("resume as soon as the agent responds", func(s *harness.Scenario) {
		primary, server := simulateStoppedPatroni(s)
		s.Must(primary.Start())
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the agent to respond", func(ctx context.Context) (bool, string) {
			a, err := primary.HTTP(ctx, http.MethodGet, "/patroni", nil)
			return err == nil && a.Code == http.StatusOK, fmt.Sprint(a, err)
		}))
		s.ResumeWithSamePrimary(primary, server)
	})
	s.Step("the agent starts after the leader key expired, and acquires it before the resume", func(s *harness.Scenario) {
		primary, server := simulateStoppedPatroni(s)
		waitLeaderKey := func(name string) {
			s.Must(s.WaitFor(s.Ctx, 2*s.Options.TTL+harness.ShortTimeout, "the leader key to be "+strconv.Quote(name),
				func(ctx context.Context) (bool, string) {
					leader, err := s.Get(ctx, "leader")
					return err == nil && leader == name, leader
				}))
		}
		waitLeaderKey("")
		s.Must(primary.Start())
		waitLeaderKey(primary.Name)
		s.ResumeWithSamePrimary(primary, server)
	})
}

// simulateStoppedPatroni puts the leader into the state that a Patroni stopped during a pause leaves behind: an
// unsupervised running server, and keys attached to a lease that is no longer renewed.
func simulateStoppedPatroni(s *harness.Scenario) (m *cluster.Member, server int) {
	s.Helper()
	m = s.WaitStable()
	server = m.PostmasterPID()
	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	s.Must(m.Kill9(s.Ctx, cluster.Agent|cluster.Fencers))
	s.Must(os.RemoveAll(m.StateDir()))
	etcd := s.Etcd.Client()
	lease, err := etcd.Grant(s.Ctx, int64(s.Options.TTL/time.Second))
	s.Must(err)
	for key, value := range map[string]string{
		"members/" + m.Name: fmt.Sprintf(`{"conn_url":"postgres://%s/postgres","api_url":"http://%s/patroni","state":"running","role":"master","version":"3.0.2"}`, m.PG(), m.API()),
		"leader":            m.Name,
	} {
		_, err := etcd.Put(s.Ctx, s.Key(key), value, clientv3.WithLease(lease.ID))
		s.Must(err)
	}
	return m, server
}
