//go:build integration

package failover

import (
	"context"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestStrict_ReplicationCut(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	// lose fails the primary's host after the replication to some standbys was cut.
	lose := func(s *harness.Scenario, standbys int, beforeCrash, afterPromotion func(*cluster.Member)) {
		old, w := s.WaitStable(), s.NewWriter(cluster.WriterOptions{})
		cut, fault := s.Others(old)[:standbys], cluster.Mono()
		for _, m := range cut {
			s.Must(m.CutReplication())
		}
		beforeCrash(old)
		s.Must(old.Crash(s.Ctx))
		var next *cluster.Member // it fails the health check until a standby has its WAL
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a promotion", func(ctx context.Context) (bool, string) {
			for _, next = range s.Others(old) {
				if got, _ := next.SQL(ctx, "SELECT pg_is_in_recovery()"); got == "f" {
					return true, ""
				}
			}
			return false, "all are in recovery"
		}))
		afterPromotion(next)
		for _, m := range cut {
			s.Must(m.Heal(s.Ctx))
		}
		s.WaitWritesOn(w, next)
		s.Must(old.PowerOn(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
		s.WaitUnprotected()
	}
	s.Step("both standbys, and then the primary is lost", func(s *harness.Scenario) {
		lose(s, 2, s.CheckCommitsBlock, func(*cluster.Member) {})
	})
	s.Step("one standby, which the successor would need", func(s *harness.Scenario) {
		lose(s, 1, func(*cluster.Member) { s.WaitForVoters(1) }, s.CheckCommitsBlock)
	})
}

func TestStrict_UnprotectedPeriods(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	stopStandbys := func(s *harness.Scenario) (primary *cluster.Member, start func()) {
		primary = s.WaitStable()
		for _, m := range s.Others(primary) {
			s.Must(m.Stop(s.Ctx))
		}
		return primary, func() {
			for _, m := range s.Others(primary) {
				if !m.Running() {
					s.Must(m.Start())
				}
			}
			s.WaitStable()
		}
	}
	s.Step("the command has no effect while there are standbys", func(s *harness.Scenario) {
		s.CtlFails("has a synchronous standby", "allow-unprotected", "--force")
		s.WaitUnprotected()
	})
	s.Step("the command releases commits until a standby is back", func(s *harness.Scenario) {
		primary, start := stopStandbys(s)
		s.CheckCommitsBlock(primary)
		s.AllowUnprotected(primary)
		s.SQL(primary, "CREATE TABLE unprotected ()")
		s.WaitOutput("new commits are lost if the primary is lost", "list")
		s.WaitUnprotected("request:")
		start()
		s.WaitUnprotected("request:standby")
	})
	s.Step("a leader that boots before its standbys blocks again", func(s *harness.Scenario) {
		primary, start := stopStandbys(s)
		s.Must(primary.Stop(s.Ctx))
		s.Must(primary.Start())
		s.WaitQuery(primary, "SELECT pg_is_in_recovery()", "false")
		s.CheckCommitsBlock(primary)
		s.WaitUnprotected("request:standby")
		s.WaitLonePrimary(primary)
		start()
		s.WaitUnprotected("request:standby", "request:standby")
	})
	s.Step("a manual failover to the last member names the command", func(s *harness.Scenario) {
		old, start := stopStandbys(s)
		s.Must(old.Stop(s.Ctx))
		last := s.Others(old)[0] // it stopped first, so it is not a voter
		s.Must(last.Start())
		s.Must(s.WaitRole(s.Ctx, last, "replica", harness.RecoveryTimeout))
		if out := s.CtlSucceeds("failover", "--candidate", last.Name, "--force"); !strings.Contains(out, "allow-unprotected") {
			s.Error("the failover does not report that commits are blocked")
		}
		s.Must(old.Start())
		start()
	})
	s.Step("a cluster that is not strict records the period too", func(s *harness.Scenario) {
		s.Patch(map[string]any{"synchronous_mode_strict": false})
		primary, start := stopStandbys(s)
		s.SQL(primary, "DROP TABLE unprotected")
		s.WaitOutput("new commits are lost if the primary is lost", "list")
		start()
		s.WaitUnprotected("request:standby", "request:standby", ":standby")
		s.CtlSucceeds("history")
	})
}
