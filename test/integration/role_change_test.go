//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

// waitRoleChanges waits until exactly n role changes are recorded, and returns the last.
func (s *scenario) waitRoleChanges(n int) history.RoleChange {
	s.Helper()
	var doc struct {
		Changes []history.RoleChange `json:"role_changes"`
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprint(n, " role changes"), func(context.Context) (bool, string) {
		out, err := s.Pghactl("history", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &doc) == nil && len(doc.Changes) == n, fmt.Sprint(out, err)
	}))
	return doc.Changes[n-1]
}

// checkRoleChange checks the record of the nth role change against the writer's ledger. It compares the order of events
// instead of durations: the outage must begin with the last commit that survived, and end before the record was read.
func (s *scenario) checkRoleChange(n int, w *cluster.Writer, old *cluster.Member, cause history.Cause) history.RoleChange {
	s.Helper()
	next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, next)
	r := s.waitRoleChanges(n)
	if r.From != old.Name || r.To != next.Name || r.Cause != cause || r.Timeline <= r.FromTimeline || r.Phases.PromoteMS <= 0 {
		s.Errorf("got %+v", r)
	}
	text, err := next.SQLOnce(s.ctx, "SELECT (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::bigint")
	s.must(err)
	var lastCommit int64
	_, err = fmt.Sscan(text, &lastCommit)
	s.must(err)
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
	s.must(s.WaitLog(s.ctx, next, shortTimeout, r.Summary()))
	metrics, err := next.HTTP(s.ctx, http.MethodGet, "/metrics", nil)
	s.must(err)
	if line := fmt.Sprintf("pgha_role_change_duration_seconds_count{cause=%q,phase=\"total\"} 1\n", cause); !strings.Contains(metrics.Body, line) {
		s.Errorf("the metrics lack %s", line)
	}
	return r
}

func TestIncident_StatusAndHistory(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		HAProxy: true,
		Mode:    cluster.Asynchronous, // a quorum failover is over before the status could show the lost leader
		TTL:     8 * time.Second,      // the test waits for leases to expire
	})
	w := s.startWriter(cluster.WriterOptions{})

	old := s.waitStable()
	s.waitOutput("status: "+old.Name+" accepts writes", "list")
	s.waitOutput("etcd: 3 of 3 members up", "list")
	s.MarkLogs()
	if out := s.ctlSucceeds("switchover", "--force"); strings.Contains(out, "reinit") {
		s.Error("a successful switchover advises reinit")
	}
	if r := s.checkRoleChange(1, w, old, history.Switchover); !r.Lossless || r.Phases.DetectMS != 0 || !strings.Contains(r.Requester, " from ") {
		s.Errorf("got %+v", r)
	}
	if old.Logged("WARN", "postmaster exited") {
		s.Error("a clean stop was logged as a warning")
	}

	old = s.waitStable()
	s.ctlSucceeds("why")
	s.MarkLogs()
	s.must(old.Crash(s.ctx))
	s.waitOutput("not responding, failover in at most", "list")
	if r := s.checkRoleChange(2, w, old, history.LeaderLost); r.Lossless || r.Phases.DetectMS <= 0 || r.Rule != "race.acquire" {
		s.Errorf("got %+v", r)
	}
	s.waitOutput("missing since", "list")
	s.waitOutput("pgha-agent is not running on "+old.Name, "list")
	s.ctlSucceeds("list")
	s.ctlSucceeds("history")
	for _, m := range s.Others(old) {
		if m.Logged("handed") || !m.Logged("leader lost", old.Name) {
			s.Errorf("the log of %s claims a handover, or does not report the lost leader", m.Name)
		}
	}

	leader := s.waitStable()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the lost member to leave the failsafe set", func(ctx context.Context) (bool, string) {
		set, err := s.Get(ctx, "failsafe")
		return err == nil && !strings.Contains(set, old.API()) && strings.Contains(set, leader.API()), set
	}))
	_, err := s.Etcd.KillLeader(s.ctx) // the second of three
	s.must(err)
	s.waitOutput("status: "+leader.Name+" accepts writes in failsafe mode", "list", "-c", leader.ConfigFile())
	out, _ := s.Pghactl("why", "-c", leader.ConfigFile())
	if s.Log(out); !strings.Contains(out, "[leader.failsafe,") {
		s.Error("pghactl why does not show failsafe mode")
	}
}

func TestHistory_ColdBootIncludesTheTimeWithoutPower(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	old := s.waitStable()
	s.execOn(old, "CREATE TABLE last_commit ()")
	off := time.Now()
	for _, m := range append(s.Others(old), old) {
		s.must(m.Crash(s.ctx))
	}
	for _, m := range s.Others(old) {
		s.must(m.PowerOn(s.ctx))
	}
	next, err := s.WaitPrimary(s.ctx, recoveryTimeout, old)
	s.must(err)
	// The tolerance covers only rounding and the reading of two clocks.
	if r := s.waitRoleChangeOn(next); r.Phases.Total() < r.Time.Sub(off)-50*time.Millisecond {
		s.Errorf("writes stopped for %s, but the record is %+v", r.Time.Sub(off), r)
	}
	s.ctlSucceeds("history")
}
