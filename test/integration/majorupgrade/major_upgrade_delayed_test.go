//go:build integration && upgrades

package majorupgrade

import (
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The delayed standby is on an earlier timeline, and does not stream.
func TestMajorUpgrade_DoesNotWaitForDelayedStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{PostgresBin: majorBin(t, previousMajor)})
	first := s.WaitStable()
	next, delayed := s.Others(first)[0], s.Others(first)[1]
	setDelay := func(delay string) {
		s.Must(delayed.Reconfigure(func(config map[string]any) {
			cluster.Section(config, "postgresql", "recovery_conf")["recovery_min_apply_delay"] = delay
			cluster.Section(config, "tags")["nofailover"] = true
		}))
		s.CtlSucceeds("reload", delayed.Name, "--force")
		s.WaitSetting(delayed, "recovery_min_apply_delay", delay)
	}
	setDelay("1h")
	s.WaitQuery(first, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'", "1")
	s.SQL(first, "CREATE TABLE recent ()")
	s.CtlSucceeds("switchover", "--candidate", next.Name, "--force")
	s.WaitCode(delayed, "replay_delayed", true)
	s.WaitQuery(next, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'", "1")
	s.WaitCode(first, "not_streaming", false)

	upgradeSucceeds(s, "--to "+newestMajor+" --check")
	upgradeSucceeds(s, "--to "+newestMajor+" --force")
	setDelay("0")
	waitVersion(s, newestMajor)
	s.WaitQuery(delayed, "SELECT count(*) FROM recent", "0")
}
