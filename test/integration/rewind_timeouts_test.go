//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestRejoin_RewindsAfterConnectionTimeouts drops a former primary's connections to the leader when pg_rewind starts.
// First pg_rewind times out, and then the check of the next attempt does. Neither is a reason for a clone.
func TestRejoin_RewindsAfterConnectionTimeouts(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	s.waitVoters(2)
	old := s.waitStable()
	s.must(old.Partition(s.ctx, cluster.FromMembers))
	s.sql(old, "CHECKPOINT") // WAL that no standby has
	s.must(old.Crash(s.ctx))
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.must(old.Heal(s.ctx))

	bin := s.failingRewind(old)
	started, proceed := filepath.Join(old.Volume(), "started"), filepath.Join(bin, "proceed")
	s.replaceRewind(bin, fmt.Sprintf("touch %s\nuntil [ -e %s ]; do sleep 0.05; done\nexec %s/pg_rewind \"$@\"\n",
		started, proceed, s.Options.PostgresBin))
	s.must(old.Reconfigure(func(config map[string]any) { cluster.Section(config, "postgresql")["bin_dir"] = bin }))
	s.must(old.PowerOn(s.ctx))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "pg_rewind to start", func(context.Context) (bool, string) {
		_, err := os.Stat(started)
		return err == nil, fmt.Sprint(err)
	}))
	s.must(old.CutReplication())
	s.must(os.WriteFile(proceed, nil, 0o644))
	s.must(s.WaitEvent(s.ctx, old, recoveryTimeout, cluster.Rule("member.down_diverged").With("pg_rewind failed 2 times")))
	s.must(old.Heal(s.ctx))
	s.waitStable()
	if !old.Reported(cluster.JobCompleted("rewind")) || old.Reported(cluster.JobStarted("clone")) {
		s.Errorf("%s did not rejoin with pg_rewind only\n%s", old.Name, s.Dump(s.ctx))
	}
}
