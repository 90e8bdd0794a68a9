//go:build integration

package failover

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// checkRoleChange checks the record of the nth role change against the writer's ledger. It compares the order of events
// instead of durations: the outage must begin with the last commit that survived, and end before the record was read.
func checkRoleChange(s *harness.Scenario, n int, w *cluster.Writer, old *cluster.Member, cause history.Cause) history.RoleChange {
	s.Helper()
	next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, next)
	r := s.WaitRoleChanges(n)
	if r.From != old.Name || r.To != next.Name || r.Cause != cause || r.Timeline <= r.FromTimeline || r.Phases.PromoteMS <= 0 {
		s.Errorf("got %+v", r)
	}
	text, err := next.SQLOnce(s.Ctx, "SELECT (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::bigint")
	s.Must(err)
	var lastCommit int64
	_, err = fmt.Sscan(text, &lastCommit)
	s.Must(err)
	// The tolerance covers only rounding and the reading of two clocks.
	if start := r.Time.Add(-r.Phases.Total()); start.Sub(time.UnixMilli(lastCommit)).Abs() > 50*time.Millisecond {
		s.Errorf("the phases %+v begin at %s, but the last commit was at %s", r.Phases, start, time.UnixMilli(lastCommit).UTC())
	}
	var before, after time.Time // when the writer's statements ran
	for _, a := range w.Ledger.Acks() {
		if uint32(a.Timeline) == r.FromTimeline {
			before = a.Executed
		} else if uint32(a.Timeline) == r.Timeline && after.IsZero() {
			after = a.Executed
		}
	}
	s.Logf("%s: recorded %s %+v, the writer saw %s", cause, r.Phases.Total(), r.Phases, after.Sub(before))
	// The writer follows the health check through the proxy, so it cannot return before the promotion has begun.
	if promotion := r.Time.Add(-time.Duration(r.Phases.PromoteMS) * time.Millisecond); !before.Before(promotion) || !promotion.Before(after) {
		s.Errorf("the promotion began at %s, outside the writer's gap from %s to %s", promotion, before, after)
	}
	s.Must(s.WaitLog(s.Ctx, next, harness.ShortTimeout, r.Summary()))
	metrics, err := next.HTTP(s.Ctx, http.MethodGet, "/metrics", nil)
	s.Must(err)
	if line := fmt.Sprintf("pgha_role_change_duration_seconds_count{cause=%q,phase=\"total\"} 1\n", cause); !strings.Contains(metrics.Body, line) {
		s.Errorf("the metrics lack %s", line)
	}
	return r
}

func TestIncident_StatusAndHistory(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		HAProxy: true,
		Mode:    cluster.Asynchronous, // a quorum failover is over before the status could show the lost leader
		TTL:     8 * time.Second,      // the test waits for leases to expire
	})
	w := s.NewWriter(cluster.WriterOptions{})

	old := s.WaitStable()
	s.WaitOutput("status: "+old.Name+" accepts writes", "list")
	s.WaitOutput("etcd: 3 of 3 members up", "list")
	s.MarkLogs()
	if out := s.CtlSucceeds("switchover", "--force"); strings.Contains(out, "reinit") {
		s.Error("a successful switchover advises reinit")
	}
	if r := checkRoleChange(s, 1, w, old, history.Switchover); !r.Lossless || r.Phases.DetectMS != 0 || !strings.Contains(r.Requester, " from ") {
		s.Errorf("got %+v", r)
	}
	if old.Logged("WARN", "postmaster exited") {
		s.Error("a clean stop was logged as a warning")
	}

	old = s.WaitStable()
	s.CtlSucceeds("why")
	s.MarkLogs()
	s.Must(old.Crash(s.Ctx))
	s.WaitOutput("not responding, failover in at most", "list")
	if r := checkRoleChange(s, 2, w, old, history.LeaderLost); r.Lossless || r.Phases.DetectMS <= 0 || r.Rule != "race.acquire" {
		s.Errorf("got %+v", r)
	}
	s.WaitOutput("missing since", "list")
	s.WaitOutput("pgha-agent is not running on "+old.Name, "list")
	s.CtlSucceeds("list")
	s.CtlSucceeds("history")
	for _, m := range s.Others(old) {
		if m.Logged("handed") || !m.Logged("leader lost", old.Name) {
			s.Errorf("the log of %s claims a handover, or does not report the lost leader", m.Name)
		}
	}

	leader := s.WaitStable()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the lost member to leave the failsafe set", func(ctx context.Context) (bool, string) {
		set, err := s.Get(ctx, "failsafe")
		return err == nil && !strings.Contains(set, old.API()) && strings.Contains(set, leader.API()), set
	}))
	_, err := s.Etcd.KillLeader(s.Ctx) // the second of three
	s.Must(err)
	s.WaitOutput("status: "+leader.Name+" accepts writes in failsafe mode", "list", "-c", leader.ConfigFile())
	out, _ := s.Pghactl("why", "-c", leader.ConfigFile())
	if s.Log(out); !strings.Contains(out, "[leader.failsafe,") {
		s.Error("pghactl why does not show failsafe mode")
	}
}

func TestHistory_ColdBootIncludesTheTimeWithoutPower(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	old := s.WaitStable()
	s.ExecOn(old, "CREATE TABLE last_commit ()")
	off := time.Now()
	for _, m := range append(s.Others(old), old) {
		s.Must(m.Crash(s.Ctx))
	}
	for _, m := range s.Others(old) {
		s.Must(m.PowerOn(s.Ctx))
	}
	next, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, old)
	s.Must(err)
	// The tolerance covers only rounding and the reading of two clocks.
	if r := waitRoleChangeOn(s, next); r.Phases.Total() < r.Time.Sub(off)-50*time.Millisecond {
		s.Errorf("writes stopped for %s, but the record is %+v", r.Time.Sub(off), r)
	}
	s.CtlSucceeds("history")
}
