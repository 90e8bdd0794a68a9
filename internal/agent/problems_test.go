package agent

import (
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// API requests also publish the state. That must not count as liveness, because an agent whose loop hangs must be
// killed.
func TestLiveness_NotRefreshedByPublish(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.Journal.Add(a.view(), election.Plan{Rule: "leader.steady"})
	a.Journal.Alive(a.Now() - time.Hour)
	a.publish()
	if st := a.State(); st.NextLoop > a.Now() {
		t.Errorf("loop last ran an hour ago, but its next run is expected in %s", st.NextLoop-a.Now())
	}
}

// A new address must not be published if the API cannot listen on it.
func TestReportRESTReload_PublishesOnlyWorkingAddress(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.facts.SetConfig(&config.Config{RestAPI: config.RestAPI{ConnectAddress: "10.0.0.1:8008"}}, config.DefaultDynamic())
	a.opt.Reload = func() (*config.Config, error) {
		return &config.Config{RestAPI: config.RestAPI{ConnectAddress: "10.0.0.1:9009"}}, nil
	}
	for _, tc := range []struct {
		fails error
		want  string
	}{{errors.New("address already in use"), "http://10.0.0.1:8008/patroni"}, {nil, "http://10.0.0.1:9009/patroni"}} {
		if err := a.ReloadNow(); err != nil {
			t.Fatal(err)
		}
		a.ReportRESTReload(config.RestAPI{ConnectAddress: "10.0.0.1:9009"}, tc.fails)
		if got := server.APIURL(a.facts.Config); got != tc.want {
			t.Errorf("%v: got %s, want %s", tc.fails, got, tc.want)
		}
		if reported := a.Has("restapi"); reported != (tc.fails != nil) {
			t.Errorf("error %v: unexpected problem reported = %t", tc.fails, reported)
		}
	}
}

// An earlier reload may have read a password that a later one has replaced.
func TestReloadNow_RunsOneAtATime(t *testing.T) {
	a := newIdleAgent(t, Options{})
	var running atomic.Int32
	a.opt.Reload = func() (*config.Config, error) {
		defer running.Add(-1)
		if running.Add(1) > 1 {
			t.Error("two reloads overlap")
		}
		runtime.Gosched()
		return &config.Config{}, nil
	}
	var reloads sync.WaitGroup
	for range 50 {
		reloads.Go(func() {
			if err := a.ReloadNow(); err != nil {
				t.Error(err)
			}
		})
	}
	reloads.Wait()
}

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

// A clock step is detected once. Slewing is never detected, regardless of its total.
func TestWallClock_DetectsStepsButNotSlewing(t *testing.T) {
	var w wallClock
	start := time.Date(2031, 5, 4, 3, 2, 1, 0, time.UTC)
	rows := []struct {
		now         time.Duration
		offset, set time.Duration
	}{
		{now: time.Second, offset: 0, set: 0},
		{now: 2 * time.Second, offset: time.Second, set: 0},
		{now: 3 * time.Second, offset: 2 * time.Second, set: 0},
		{now: 4 * time.Second, offset: 3 * time.Second, set: 0},
		{now: 5 * time.Second, offset: time.Hour, set: time.Hour - 3*time.Second},
		{now: 6 * time.Second, offset: time.Hour, set: 0},
		{now: 7 * time.Second, offset: -time.Hour, set: -2 * time.Hour},
		{now: 8 * time.Second, offset: -time.Hour, set: 0},
	}
	for _, r := range rows {
		if got := w.observe(r.now, start.Add(r.now+r.offset)); got != r.set {
			t.Errorf("at %s with offset %s: got step %s, want %s", r.now, r.offset, got, r.set)
		}
	}
}
