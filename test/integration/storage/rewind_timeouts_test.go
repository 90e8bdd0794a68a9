//go:build integration

package storage

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRejoin_RewindsAfterConnectionTimeouts drops a former primary's connections to the leader when pg_rewind starts.
// First pg_rewind times out, and then the check of the next attempt does. Neither is a reason for a clone.
func TestRejoin_RewindsAfterConnectionTimeouts(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	s.WaitForVoters(2)
	old := s.WaitStable()
	s.Must(old.Partition(s.Ctx, cluster.FromMembers))
	s.SQL(old, "CHECKPOINT") // WAL that no standby has
	s.Must(old.Crash(s.Ctx))
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.Must(old.Heal(s.Ctx))

	bin := s.FailingRewind(old)
	started, proceed := filepath.Join(old.Volume(), "started"), filepath.Join(bin, "proceed")
	s.ReplaceRewind(bin, fmt.Sprintf("touch %s\nuntil [ -e %s ]; do sleep 0.05; done\nexec %s/pg_rewind \"$@\"\n",
		started, proceed, s.Options.PostgresBin))
	s.Must(old.Reconfigure(func(config map[string]any) { cluster.Section(config, "postgresql")["bin_dir"] = bin }))
	s.Must(old.PowerOn(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "pg_rewind to start", func(context.Context) (bool, string) {
		_, err := os.Stat(started)
		return err == nil, fmt.Sprint(err)
	}))
	s.Must(old.CutReplication())
	s.Must(os.WriteFile(proceed, nil, 0o644))
	s.Must(s.WaitEvent(s.Ctx, old, harness.RecoveryTimeout, cluster.Rule("member.down_diverged").With("pg_rewind failed 2 times")))
	s.Must(old.Heal(s.Ctx))
	s.WaitStable()
	if !old.Reported(cluster.JobCompleted("rewind")) || old.Reported(cluster.JobStarted("clone")) {
		s.Errorf("%s did not rejoin with pg_rewind only\n%s", old.Name, s.Dump(s.Ctx))
	}
}
