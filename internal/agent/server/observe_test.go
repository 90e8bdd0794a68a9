package server

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// After a failover a delayed standby appears broken for hours, and a reinit would defeat its purpose.
func TestExaminePause_ReportsDelayedReplay(t *testing.T) {
	w := &serverObserver{Tracker: agenttest.Tracker()}
	for _, tc := range []struct{ receiver, startup, want string }{
		{"waiting", "RecoveryApplyDelay", "waits for recovery_min_apply_delay"},
		{"streaming", "RecoveryApplyDelay", ""},
		{"waiting", "RecoveryConflictSnapshot", "sessions with a recovery conflict"},
		{"", "RecoveryApplyDelay", "waits for recovery_min_apply_delay"},
		{"waiting", "RecoveryWalStream", ""},
	} {
		o := postgres.Observation{Role: pgstate.RoleStandby, StartupWait: tc.startup}
		if tc.receiver != "" {
			o.WalReceiver = &postgres.WalReceiver{Status: tc.receiver}
		}
		w.examinePause(t.Context(), o, &election.Local{})
		if got := strings.Join(problem.Strings(w.Problems()), " "); (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s, %s: %q", tc.receiver, tc.startup, got)
		}
	}
}

// A voter that restores one file after another is not stuck, and must not be restarted.
func TestComplete_RestoringSinceFollowsReplay(t *testing.T) {
	var now election.Instant
	f := &Facts{Facts: &member.Facts{}, Clock: func() election.Instant { return now }}
	for _, step := range []struct {
		replayed pgstate.LSN
		want     election.Instant
	}{{100, time.Minute}, {100, time.Minute}, {200, 3 * time.Minute}} {
		now += time.Minute
		o := member.Observation{Response: &postgres.Observation{StartupWait: "RestoreCommand", ReplayLSN: step.replayed}}
		if f.complete(&o, true); o.RestoringSince != step.want {
			t.Errorf("at %s: restoring since %s, want %s", now, o.RestoringSince, step.want)
		}
	}
}
