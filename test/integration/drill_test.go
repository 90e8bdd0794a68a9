//go:build integration

package integration

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/test/cluster"
)

func TestDrill_MeasuresFaultsAndRefuses(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, TTL: longTTL, Names: []string{"a", "b"}})
	sql := func(s *scenario, statement string) string {
		s.Helper()
		out, err := s.waitStable().SQL(s.ctx, statement)
		s.must(err)
		return out
	}
	checkNoTable := func(s *scenario) {
		s.Helper()
		if n := sql(s, "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'pgha_drill%'"); n != "0" {
			s.Errorf("%s tables were left behind", n)
		}
	}
	// refused checks that a crash drill fails without a crash.
	refused := func(s *scenario, primary *cluster.Member, want string, args ...string) {
		s.Helper()
		before := primary.PostmasterPID()
		out, err := s.Pghactl(append([]string{"drill", "--kind", "crash"}, args...)...)
		if err == nil || !strings.Contains(out+err.Error(), want) || primary.PostmasterPID() != before {
			s.Errorf("want a refusal with %q and no restart, got %v:\n%s", want, err, out)
		}
	}
	s.step("switchover without --through", func(s *scenario) {
		old := s.waitStable()
		dsn, err := url.Parse(old.DSN())
		s.must(err)
		password, _ := dsn.User.Password()
		bin, err := cluster.BinDir()
		s.must(err)
		out, err := s.Cluster.Run("/usr/bin/env", "PGUSER="+dsn.User.Username(), "PGPASSWORD="+password, bin+"/pghactl", "-c", s.CtlConfig(),
			"drill", "--force", "--limit", "1m", "-o", "json")
		s.must(err)
		var r drill.Result
		s.must(json.NewDecoder(strings.NewReader(out[strings.Index(out, "{"):])).Decode(&r))
		if next := s.waitStable(); r.From != old.Name || r.To != next.Name || next == old || r.OutageSeconds <= 0 ||
			r.Errors == 0 || r.Lost != 0 || r.Acknowledged < 100 {
			s.Errorf("the leader was %s and is %s, but the result is %+v", old.Name, next.Name, r)
		}
		checkNoTable(s)
	})
	s.step("crash beyond the limit", func(s *scenario) {
		old := s.waitStable()
		before := old.PostmasterPID()
		out, err := s.Pghactl("drill", "--kind", "crash", "--through", s.ProxyDSN(), "--limit", "1ms", "--force")
		s.Log(out)
		if err == nil || !strings.Contains(out, "Lost rows:  0 of") || !strings.Contains(out, "exceeds --limit") {
			s.Errorf("got %v", err)
		}
		if old.PostmasterPID() == before {
			s.Error("the postmaster was not killed")
		}
		checkNoTable(s)
	})
	s.step("refusals", func(s *scenario) {
		primary := s.waitStable()
		standby := s.Others(primary)[0]
		refused(s, primary, "cannot prompt", "--through", s.ProxyDSN())
		refused(s, primary, "other than the primary", "--through", standby.DSN(), "--force")
		sql(s, "CREATE PUBLICATION everything FOR ALL TABLES")
		refused(s, primary, "publication everything", "--through", s.ProxyDSN(), "--force")
		sql(s, "DROP PUBLICATION everything")
		checkNoTable(s)
		s.must(standby.Stop(s.ctx))
		refused(s, primary, "drill refused", "--through", s.ProxyDSN(), "--force")
	})
}
