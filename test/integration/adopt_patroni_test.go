//go:build integration

package integration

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
)

// TestAdopt_PrimaryOfPausedPatroni starts an agent in place of a Patroni that was stopped while paused and left its
// primary running.
func TestAdopt_PrimaryOfPausedPatroni(t *testing.T) {
	t.Parallel()
	// The second step waits for Patroni's lease to expire.
	s := newScenario(t, cluster.Options{PatroniConfig: true, TTL: 20 * time.Second, LoopWait: 2 * time.Second})
	s.step("resume as soon as the agent responds", func(s *scenario) {
		primary, server := s.simulateStoppedPatroni()
		s.must(primary.Start())
		s.must(s.WaitFor(s.ctx, shortTimeout, "the agent to respond", func(ctx context.Context) (bool, string) {
			a, err := primary.HTTP(ctx, http.MethodGet, "/patroni", nil)
			return err == nil && a.Code == http.StatusOK, fmt.Sprint(a, err)
		}))
		s.resumeWithSamePrimary(primary, server)
	})
	s.step("the agent starts after the leader key expired, and acquires it before the resume", func(s *scenario) {
		primary, server := s.simulateStoppedPatroni()
		waitLeaderKey := func(name string) {
			s.must(s.WaitFor(s.ctx, 2*s.Options.TTL+shortTimeout, "the leader key to be "+strconv.Quote(name),
				func(ctx context.Context) (bool, string) {
					leader, err := s.Get(ctx, "leader")
					return err == nil && leader == name, leader
				}))
		}
		waitLeaderKey("")
		s.must(primary.Start())
		waitLeaderKey(primary.Name)
		s.resumeWithSamePrimary(primary, server)
	})
}

// simulateStoppedPatroni puts the leader into the state that a Patroni stopped during a pause leaves behind: an
// unsupervised running server, and keys attached to a lease that is no longer renewed.
func (s *scenario) simulateStoppedPatroni() (m *cluster.Member, server int) {
	s.Helper()
	m = s.waitStable()
	server = m.PostmasterPID()
	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	s.must(m.Kill9(s.ctx, cluster.Agent|cluster.Fencers))
	s.must(os.RemoveAll(m.StateDir()))
	etcd := s.Etcd.Client()
	lease, err := etcd.Grant(s.ctx, int64(s.Options.TTL/time.Second))
	s.must(err)
	for key, value := range map[string]string{
		"members/" + m.Name: fmt.Sprintf(`{"conn_url":"postgres://%s/postgres","api_url":"http://%s/patroni","state":"running","role":"master","version":"3.0.2"}`, m.PG(), m.API()),
		"leader":            m.Name,
	} {
		_, err := etcd.Put(s.ctx, s.Key(key), value, clientv3.WithLease(lease.ID))
		s.must(err)
	}
	return m, server
}
