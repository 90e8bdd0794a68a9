//go:build integration

package integration

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// outageTTL exceeds the timeouts of these tests, so that they fail if a member waits for the old leader key to expire.
const outageTTL = 5 * time.Minute

// restartWithoutStore stops etcd and then every member, deletes a file from the state directories, and starts
// everything again. No acknowledged commit may be lost.
func (s *scenario) restartWithoutStore(stop func(*cluster.Member) error, lostFile string) {
	s.Helper()
	w := s.startWriter(cluster.WriterOptions{})
	primary := s.waitStable()
	fault := cluster.Mono()
	for _, e := range s.Etcd.Members {
		s.must(e.Kill(s.ctx))
	}
	for _, m := range append(s.Others(primary), primary) {
		s.must(stop(m))
	}
	s.must(os.Remove(filepath.Join(primary.StateDir(), lostFile)))
	for _, m := range s.Others(primary) {
		s.must(os.RemoveAll(filepath.Join(m.StateDir(), lostFile)))
	}
	s.must(s.Etcd.Restore(s.ctx))
	// If the former leader refused connections, the voters would not need its agent's report.
	s.must(primary.Start())
	s.waitQuery(primary, "SELECT 1", "1")
	for _, m := range s.Others(primary) {
		s.must(m.Start())
	}
	_, err := s.WaitPrimary(s.ctx, promoteTimeout)
	s.must(err)
	s.verify(noLoss, fault, w, nil)
}

func TestOutage_AbandonedKeyIsReleased(t *testing.T) {
	t.Parallel()
	// With quorum commit, the voters would replace the key even if it were not released.
	s := newScenario(t, cluster.Options{Mode: cluster.Asynchronous, TTL: outageTTL})
	s.step("the fencer's token proves that the key was this server's", func(s *scenario) {
		s.restartWithoutStore(func(m *cluster.Member) error { return m.Stop(s.ctx) }, "key_at_stop.json")
	})
	s.step("the stopped agent's record proves it after a reboot", func(s *scenario) {
		s.restartWithoutStore(func(m *cluster.Member) error {
			s.must(m.Stop(s.ctx))
			if left, err := m.Processes(cluster.Node); err != nil || len(left) == 0 {
				return err
			}
			return m.Crash(s.ctx)
		}, "fencer.json")
	})
}

func TestOutage_PowerLossOfAllHosts(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, TTL: outageTTL})
	s.waitVoters(2)
	s.restartWithoutStore(func(m *cluster.Member) error { return m.Crash(s.ctx) }, "fencer.json")
}
