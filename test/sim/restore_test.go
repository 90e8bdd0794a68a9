package sim

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func restoreBugs() []seededBug {
	kinds := []string{"power off", "isolate", "kill everything"}
	withRestores := func(c *Config) { c.Restores, c.FaultEvery, c.CopyTime = true, time.Minute, 2*time.Second }
	return []seededBug{
		{
			bug: BugOldVotersSurvive, check: []string{RestoreHolds}, kinds: kinds,
			tune: then(quorum(election.SyncQuorum, 1, 3), withRestores),
		},
		{
			bug: BugNoTimelineFloor, check: []string{RestoreHolds}, kinds: kinds,
			tune: then(quorum(election.SyncOff, 1, 3), withRestores),
		},
	}
}

// This test also verifies coverage: the seeds must reach the restore rules and interrupt a restore with a crash.
func TestRestores_KeepInvariants(t *testing.T) {
	t.Parallel()
	all := newCounts()
	for s := range uint64(24) {
		all.add(try(t, Restores|SyncTasks|s).Counts)
	}
	for _, id := range []string{
		"job.restore_ended", "restore.promoted", "restore.failed", "restore.step_down", "restore.begin", "restore.end",
		"restore.continue", "restore.publish", "restore.accept", "restore.ready", "restore.yield",
	} {
		if all.Rules[id] == 0 {
			t.Errorf("rule %s was never reached", id)
		}
	}
	if all.Interrupted[string(election.JobRestore)] == 0 {
		t.Errorf("no crash interrupted a restore: %v", all.Interrupted)
	}
}

func TestRestores_SingleMemberInPlace(t *testing.T) {
	t.Parallel()
	accepted := 0
	for seed := range uint64(12) {
		cfg := Random(seed | SyncTasks)
		cfg.Members, cfg.Restores, cfg.StartFails = 1, true, 0
		cfg.Sync.Strict, cfg.Kinds = false, []weighted{{"kill agent", 2}, {"kill everything", 1}, {"power off", 1}}
		r := RunConfig(seed, cfg, false)
		if r.Violation != nil {
			t.Error(RunConfig(seed, cfg, true).Report(traceLines))
		}
		accepted += r.Rules["restore.promoted"]
	}
	if accepted == 0 {
		t.Error("no restore was accepted")
	}
}
