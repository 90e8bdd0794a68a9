package agent

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// A failed job runs no callback, and its log line includes the error class.
func TestReporter_JobOutcome(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	tracker := agenttest.Tracker()
	tracker.Log = zap.New(core)
	role := ""
	p := &reporter{
		Tracker: tracker, progress: &server.Progress{Clock: tracker.Clock},
		metrics: newMetrics(nil, "", new(member.Counters)), scripts: &callback.Runner{
			Runtime: agenttest.Runtime(t), Tracker: tracker,
			Commands: func() config.Callbacks { return config.Callbacks{OnRoleChange: "x"} },
			Run:      func(_ context.Context, _, _ string, args ...string) error { role = args[1]; return nil },
			Role:     func(l *election.Local) string { return l.Role.String() },
		},
	}
	job := election.Job{Kind: election.JobPromote, Writable: true}
	p.JobStarts(job)
	p.JobEnds(job, pgstate.RoleStandby, time.Second, fmt.Errorf("promote: %w", dcs.ErrUnavailable))
	p.scripts.Wait()
	if line := logs.FilterMessage("job failed").All(); len(line) != 1 ||
		line[0].ContextMap()["class"] != string(election.ClassStore) || role != "" {
		t.Errorf("failed job: got log %v and callback role %q, want one line with the error class and no callback",
			line, role)
	}
	p.JobEnds(job, pgstate.RoleStandby, time.Second, nil)
	p.scripts.Wait()
	if logs.FilterMessage("job completed").Len() != 1 || role != "primary" {
		t.Errorf("completed job: got log %v and callback role %q, want one completion line and role primary",
			logs.All(), role)
	}
}

func TestOutcomes_DeliversFirstOutcomeOnly(t *testing.T) {
	var o outcomes
	first, of := o.register()
	second, _ := o.register()
	p := &reporter{outcomes: &o}
	p.Reply(second, "outcome of another command")
	p.Reply(first, "refused")
	p.Reply(first, "") // must not block
	if got := <-of; got != "refused" || len(o.pending) != 0 {
		t.Errorf("got outcome %q and %d pending commands, want refused and 0", got, len(o.pending))
	}
}
