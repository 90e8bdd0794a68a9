//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

// allowUnprotected lets a primary whose standbys are gone commit alone, as pghactl list advises.
func (s *scenario) allowUnprotected(primary *cluster.Member) {
	s.Helper()
	s.waitOutput("commits are blocked", "list")
	s.ctlSucceeds("allow-unprotected", "--force")
	s.waitSetting(primary, "synchronous_standby_names", "")
}

// waitLonePrimary waits for the promotion of a member that has no standby, and lets it accept writes.
func (s *scenario) waitLonePrimary(m *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, promoteTimeout, "the promotion of "+m.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, "SELECT pg_is_in_recovery()")
		return got == "f", fmt.Sprint(got, err)
	}))
	s.allowUnprotected(m)
	s.must(s.WaitRole(s.ctx, m, "primary", shortTimeout))
}

// waitUnprotected waits until the history has exactly these periods after that of the bootstrap, as "waiver:ended_by".
func (s *scenario) waitUnprotected(want ...string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, fmt.Sprint("the periods ", want), func(context.Context) (bool, string) {
		var doc struct {
			Periods []history.Unprotected `json:"unprotected_periods"`
		}
		out, err := s.Pghactl("history", "-o", "json")
		if err == nil {
			err = json.Unmarshal([]byte(out), &doc)
		}
		var got []string
		for _, p := range doc.Periods {
			got = append(got, fmt.Sprintf("%s:%s", p.Waiver, p.EndedBy))
		}
		all := append([]string{"bootstrap:standby"}, want...)
		return strings.Join(got, " ") == strings.Join(all, " "), fmt.Sprint(got, err)
	}))
}

// checkCommitsBlock checks that m reports blocked commits, and that it does not acknowledge one in the time in which a
// cluster that is not strict would give up its standbys.
func (s *scenario) checkCommitsBlock(m *cluster.Member) {
	s.Helper()
	s.waitOutput("commits are blocked", "list")
	done := make(chan error, 1)
	go func() {
		_, err := m.SQLOnce(s.ctx, "SELECT pg_current_xact_id(), pg_logical_emit_message(true, 'blocked', '')")
		done <- err
	}()
	const waiting = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%''blocked''%'"
	s.waitTrue(m, waiting)
	s.must(s.Holds(s.ctx, s.Options.LoopWait, "the commit waits", func(context.Context) (bool, string) {
		return len(done) == 0, "it has ended"
	}))
}

func TestStrict_ReplicationCut(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	// lose fails the primary's host after the replication to some standbys was cut.
	lose := func(s *scenario, standbys int, beforeCrash, afterPromotion func(*cluster.Member)) {
		old, w := s.waitStable(), s.startWriter(cluster.WriterOptions{})
		cut, fault := s.Others(old)[:standbys], cluster.Mono()
		for _, m := range cut {
			s.must(m.CutReplication())
		}
		beforeCrash(old)
		s.must(old.Crash(s.ctx))
		var next *cluster.Member // it fails the health check until a standby has its WAL
		s.must(s.WaitFor(s.ctx, promoteTimeout, "a promotion", func(ctx context.Context) (bool, string) {
			for _, next = range s.Others(old) {
				if got, _ := next.SQL(ctx, "SELECT pg_is_in_recovery()"); got == "f" {
					return true, ""
				}
			}
			return false, "all are in recovery"
		}))
		afterPromotion(next)
		for _, m := range cut {
			s.must(m.Heal(s.ctx))
		}
		s.waitWritesOn(w, next)
		s.must(old.PowerOn(s.ctx))
		s.verify(noLoss, fault, w, nil)
		s.waitUnprotected()
	}
	s.step("both standbys, and then the primary is lost", func(s *scenario) {
		lose(s, 2, s.checkCommitsBlock, func(*cluster.Member) {})
	})
	s.step("one standby, which the successor would need", func(s *scenario) {
		lose(s, 1, func(*cluster.Member) { s.waitVoters(1) }, s.checkCommitsBlock)
	})
}

func TestStrict_UnprotectedPeriods(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	stopStandbys := func(s *scenario) (primary *cluster.Member, start func()) {
		primary = s.waitStable()
		for _, m := range s.Others(primary) {
			s.must(m.Stop(s.ctx))
		}
		return primary, func() {
			for _, m := range s.Others(primary) {
				if !m.Running() {
					s.must(m.Start())
				}
			}
			s.waitStable()
		}
	}
	s.step("the command has no effect while there are standbys", func(s *scenario) {
		s.ctlFails("has a synchronous standby", "allow-unprotected", "--force")
		s.waitUnprotected()
	})
	s.step("the command releases commits until a standby is back", func(s *scenario) {
		primary, start := stopStandbys(s)
		s.checkCommitsBlock(primary)
		s.allowUnprotected(primary)
		s.sql(primary, "CREATE TABLE unprotected ()")
		s.waitOutput("new commits are lost if the primary is lost", "list")
		s.waitUnprotected("request:")
		start()
		s.waitUnprotected("request:standby")
	})
	s.step("a leader that boots before its standbys blocks again", func(s *scenario) {
		primary, start := stopStandbys(s)
		s.must(primary.Stop(s.ctx))
		s.must(primary.Start())
		s.waitQuery(primary, "SELECT pg_is_in_recovery()", "false")
		s.checkCommitsBlock(primary)
		s.waitUnprotected("request:standby")
		s.waitLonePrimary(primary)
		start()
		s.waitUnprotected("request:standby", "request:standby")
	})
	s.step("a manual failover to the last member names the command", func(s *scenario) {
		old, start := stopStandbys(s)
		s.must(old.Stop(s.ctx))
		last := s.Others(old)[0] // it stopped first, so it is not a voter
		s.must(last.Start())
		s.must(s.WaitRole(s.ctx, last, "replica", recoveryTimeout))
		if out := s.ctlSucceeds("failover", "--candidate", last.Name, "--force"); !strings.Contains(out, "allow-unprotected") {
			s.Error("the failover does not report that commits are blocked")
		}
		s.must(old.Start())
		start()
	})
	s.step("a cluster that is not strict records the period too", func(s *scenario) {
		s.patch(map[string]any{"synchronous_mode_strict": false})
		primary, start := stopStandbys(s)
		s.sql(primary, "DROP TABLE unprotected")
		s.waitOutput("new commits are lost if the primary is lost", "list")
		start()
		s.waitUnprotected("request:standby", "request:standby", ":standby")
		s.ctlSucceeds("history")
	})
}
