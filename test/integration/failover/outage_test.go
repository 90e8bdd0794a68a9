//go:build integration

package failover

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// outageTTL exceeds the timeouts of these tests, so that they fail if a member waits for the old leader key to expire.
const outageTTL = 5 * time.Minute

// restartWithoutStore stops etcd and then every member, deletes a file from the state directories, and starts
// everything again. No acknowledged commit may be lost.
func restartWithoutStore(s *harness.Scenario, stop func(*cluster.Member) error, lostFile string) {
	s.Helper()
	w := s.NewWriter(cluster.WriterOptions{})
	primary := s.WaitStable()
	fault := cluster.Mono()
	for _, e := range s.Etcd.Members {
		s.Must(e.Kill(s.Ctx))
	}
	for _, m := range append(s.Others(primary), primary) {
		s.Must(stop(m))
	}
	s.Must(os.Remove(filepath.Join(primary.StateDir(), lostFile)))
	for _, m := range s.Others(primary) {
		s.Must(os.RemoveAll(filepath.Join(m.StateDir(), lostFile)))
	}
	s.Must(s.Etcd.Restore(s.Ctx))
	// If the former leader refused connections, the voters would not need its agent's report.
	s.Must(primary.Start())
	s.WaitQuery(primary, "SELECT 1", "1")
	for _, m := range s.Others(primary) {
		s.Must(m.Start())
	}
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout)
	s.Must(err)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

func TestOutage_AbandonedKeyIsReleased(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// With quorum commit, the voters would replace the key even if it were not released.
	s := harness.New(t, cluster.Options{Mode: cluster.Asynchronous, TTL: outageTTL})
	s.Step("the fencer's token proves that the key was this server's", func(s *harness.Scenario) {
		restartWithoutStore(s, func(m *cluster.Member) error { return m.Stop(s.Ctx) }, "key_at_stop.json")
	})
	s.Step("the stopped agent's record proves it after a reboot", func(s *harness.Scenario) {
		restartWithoutStore(s, func(m *cluster.Member) error {
			s.Must(m.Stop(s.Ctx))
			if left, err := m.Processes(cluster.Node); err != nil || len(left) == 0 {
				return err
			}
			return m.Crash(s.Ctx)
		}, "fencer.json")
	})
}

func TestOutage_PowerLossOfAllHosts(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true, TTL: outageTTL})
	s.WaitForVoters(2)
	restartWithoutStore(s, func(m *cluster.Member) error { return m.Crash(s.Ctx) }, "fencer.json")
}
