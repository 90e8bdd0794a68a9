package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func TestReplayProgress_EstimatesFromCurrentStart(t *testing.T) {
	var a Agent
	for _, c := range []struct {
		activity   string
		end        pgstate.LSN
		since, now time.Duration
		want       string
	}{
		{"recovering 000000010000000000000040", 4 << 30, 1, 60, ", with 3.0 GiB of WAL left"},
		{"recovering 000000010000000000000080", 4 << 30, 1, 80, ", with 2.0 GiB of WAL left (about 40s)"},
		{"recovering 0000000100000000000000C0", 4 << 30, 90, 150, ", with 1.0 GiB of WAL left"},
		{"recovering 000000010000000100000001", 4 << 30, 90, 160, ""},
		{"waiting for 000000010000000000000040", 4 << 30, 90, 170, ""},
		{"recovering 000000010000000000000003", 0, 200, 260, ", with 32 MiB of WAL replayed"},
	} {
		control := wal.ControlData{WALSegmentSize: 16 << 20, Redo: 16 << 20, MinRecoveryEnd: c.end}
		if got := a.replayProgress(c.activity, control, c.since*time.Second, c.now*time.Second); got != c.want {
			t.Errorf("%s: got %q, want %q", c.activity, got, c.want)
		}
	}
}

func TestStalled_ReportsSlowRestoreCommand(t *testing.T) {
	a := newIdleAgent(t, Options{})
	for since, want := range map[time.Duration]string{
		30 * time.Second: "", 150 * time.Second: "restore_command has been running for 2 min",
	} {
		a.facts.With(func(f *server.Facts) { f.RestoreSince, f.Restored.Since = a.Now()-time.Hour, a.Now()-since })
		if got := strings.Join(problem.Strings(a.stalled()), "\n"); !strings.HasPrefix(got, want) ||
			want == "" && got != "" {
			t.Errorf("after %s: got %q, want %q", since, got, want)
		}
	}
}

// A job may run for hours and is not canceled, but a lack of progress is reported.
func TestStalled_ReportsJobWithoutProgress(t *testing.T) {
	a := newIdleAgent(t, Options{})
	for name, c := range map[string]struct {
		job   election.Job
		moved time.Duration // time since the last progress; 0 means never
		want  string
	}{
		"no job":           {},
		"recently started": {job: election.Job{Kind: election.JobClone, Since: a.Now() - 30*time.Second}},
		"making progress": {
			job: election.Job{Kind: election.JobClone, Since: a.Now() - time.Hour}, moved: time.Second,
		},
		"no progress": {
			job:   election.Job{Kind: election.JobClone, Detail: "b", Since: a.Now() - time.Hour - time.Second},
			moved: 5*time.Minute + time.Second,
			want:  "the clone (b) has been running for 60 min, and has shown no progress for 5 min; ",
		},
		"promotion replaying WAL": {job: election.Job{Kind: election.JobPromote, Since: a.Now() - time.Hour}},
		"custom bootstrap script": {
			job: election.Job{Kind: election.JobBootstrap, Detail: "roles", Since: a.Now() - 3*time.Minute - time.Second},
			want: "the bootstrap (roles) has been running for 3 min, and has shown no progress for 3 " +
				"min; check initdb and bootstrap.post_bootstrap",
		},
	} {
		t.Run(name, func(t *testing.T) {
			a.facts.Job, a.progress.Copied = c.job, server.Copied{}
			if c.moved != 0 {
				a.progress.Moved = a.Now() - c.moved
			}
			if got := strings.Join(problem.Strings(a.stalled()), "\n"); !strings.HasPrefix(got, c.want) ||
				c.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// A slow checkpoint sync can delay the agent's observation without affecting clients. The health check also keeps
// passing.
func TestWritesUnavailable_ToleratesMissedObservation(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.m.Fencer.Connected(&fencer.Client{}, fencer.State{Postmaster: 7})
	v := election.View{
		LeaderLease: election.LeaderLease{Revision: 1, Lease: 1},
		Local:       election.Local{Server: election.ServerUnresponsive, Role: pgstate.RolePrimary},
	}
	f := &a.facts
	f.Local, f.Accepts, f.RespondedBy = v.Local, true, 7
	for ago, want := range map[time.Duration]bool{member.StallTimeout / 2: false, 2 * member.StallTimeout: true} {
		f.SilentSince = a.Now() - ago
		if got := a.writesUnavailable(&v); got != want {
			t.Errorf("silent for %s: writesUnavailable = %t, want %t", ago, got, want)
		}
	}
}
