//go:build integration

package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestDrill_MeasuresFaultsAndRefuses(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	sql := func(s *harness.Scenario, statement string) string {
		s.Helper()
		out, err := s.WaitStable().SQLOnce(s.Ctx, statement)
		s.Must(err)
		return out
	}
	checkNoTable := func(s *harness.Scenario) {
		s.Helper()
		if n := sql(s, "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'pgha_drill%'"); n != "0" {
			s.Errorf("%s tables were left behind", n)
		}
	}
	// refused checks that a drill, by default a crash, fails without a restart.
	refused := func(s *harness.Scenario, primary *cluster.Member, want string, args ...string) {
		s.Helper()
		before := primary.PostmasterPID()
		out, err := s.Pghactl(append([]string{"drill", "--kind", "crash"}, args...)...)
		if err == nil || !strings.Contains(out+err.Error(), want) || primary.PostmasterPID() != before {
			s.Errorf("want a refusal with %q and no restart, got %v:\n%s", want, err, out)
		}
	}
	s.Step("switchover without --through", func(s *harness.Scenario) {
		old := s.WaitStable()
		dsn, err := url.Parse(old.DSN())
		s.Must(err)
		password, _ := dsn.User.Password()
		out, err := s.Cluster.Run("/usr/bin/env", "PGUSER="+dsn.User.Username(), "PGPASSWORD="+password,
			"PGSSLCERT="+s.ClientCertificate(), "PGSSLKEY="+s.ClientCertificate(),
			s.Options.Ctl, "-c", s.CtlConfig(), "drill", "--force", "--limit", "1m", "-o", "json")
		s.Must(err)
		var r drill.Result
		s.Must(json.NewDecoder(strings.NewReader(out[strings.Index(out, "{"):])).Decode(&r))
		if next := s.WaitStable(); r.From != old.Name || r.To != next.Name || next == old || r.OutageSeconds <= 0 ||
			r.Errors == 0 || r.Lost != 0 || r.Acknowledged < 100 {
			s.Errorf("the leader was %s and is %s, but the result is %+v", old.Name, next.Name, r)
		}
		checkNoTable(s)
	})
	s.Step("crash beyond the limit", func(s *harness.Scenario) {
		old := s.WaitStable()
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
	s.Step("hang", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.SetStallTimeout(5 * time.Second)
		out, err := s.Pghactl("drill", "--kind", "hang", "--through", s.ProxyDSN(), "--force")
		s.Log(out)
		s.Must(err)
		if next := s.WaitStable(); next == old || !strings.Contains(out, old.Name+" -> "+next.Name) {
			s.Errorf("the leader was %s and is %s", old.Name, next.Name)
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the history to name the stall", func(context.Context) (bool, string) {
			out, _ := s.Pghactl("history", "-o", "json")
			return strings.Contains(out, "server stalled"), out
		}))
		checkNoTable(s)
	})
	s.Step("interrupted hang", func(s *harness.Scenario) {
		endHangDrill(s, "drill interrupted", func(pghactl *os.Process) { s.Must(pghactl.Signal(os.Interrupt)) })
		checkNoTable(s)
	})
	s.Step("agent killed during a hang", func(s *harness.Scenario) {
		primary := s.WaitStable()
		endHangDrill(s, "agent was restarted", func(*os.Process) {
			s.Must(primary.Kill9(s.Ctx, cluster.Agent))
			s.Must(primary.Start())
		})
	})
	s.Step("hang without a failover", func(s *harness.Scenario) {
		endHangDrill(s, "hang-drill failed", func(*os.Process) { s.SetStallTimeout(0) })
		checkNoTable(s)
		refused(s, s.WaitStable(), "drill refused: pgha.stall_timeout is 0", "--kind", "hang", "--force")
	})
	s.Step("refusals", func(s *harness.Scenario) {
		primary := s.WaitStable()
		standby := s.Others(primary)[0]
		refused(s, primary, "cannot prompt", "--through", s.ProxyDSN())
		refused(s, primary, "other than the primary", "--through", standby.DSN(), "--force")
		sql(s, "CREATE PUBLICATION everything FOR ALL TABLES")
		refused(s, primary, "publication everything", "--through", s.ProxyDSN(), "--force")
		sql(s, "DROP PUBLICATION everything")
		checkNoTable(s)
		for _, m := range s.Others(primary) {
			s.Must(m.Stop(s.Ctx))
		}
		refused(s, primary, "drill refused", "--through", s.ProxyDSN(), "--force")
	})
}

// endHangDrill starts a hang that no failover ends, and calls end once all of the primary's processes are stopped. The
// drill must fail with the given text, and the same server must run again.
func endHangDrill(s *harness.Scenario, want string, end func(pghactl *os.Process)) {
	s.Helper()
	primary := s.WaitStable()
	postmaster := primary.PostmasterPID()
	s.SetStallTimeout(time.Hour)
	var out strings.Builder
	cmd := exec.CommandContext(s.Ctx, s.Options.Ctl, "-c", s.CtlConfig(),
		"drill", "--kind", "hang", "--through", s.ProxyDSN(), "--timeout", "2h", "--force")
	cmd.Stdout, cmd.Stderr = &out, &out
	s.Must(s.StartClient(cmd))
	waitProcesses := func(what string, stopped bool) {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, what, func(context.Context) (bool, string) {
			all, err := primary.Processes(cluster.Server)
			other := slices.ContainsFunc(all, func(p cluster.Process) bool { return p.Stopped() != stopped })
			return len(all) > 0 && !other, fmt.Sprint(all, err)
		}))
	}
	waitProcesses("the server to hang", true)
	end(cmd.Process)
	waitProcesses("the server to be resumed", false)
	if err := cmd.Wait(); err == nil || !strings.Contains(out.String(), want) {
		s.Errorf("want a failure with %q, got %v:\n%s", want, err, &out)
	}
	if s.WaitStable() != primary || primary.PostmasterPID() != postmaster {
		s.Error("the server was replaced or restarted")
	}
}
