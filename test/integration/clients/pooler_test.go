//go:build integration

package clients

import (
	"context"
	"maps"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestPooler_PlannedChanges(t *testing.T) {
	t.Parallel()
	s := harness.New(t, harness.PoolerOptions())
	s.Must(s.StartPoolers(s.Ctx, "--set", "default_pool_size=3")) // four clients must share server connections
	s.Step("prepared statements survive a switchover", checkPreparedStatements)
	s.Step("clients see no error", func(s *harness.Scenario) {
		load := s.StartPgbench()
		s.CtlSucceeds("switchover", "--force")
		load.Progress()
		s.CtlSucceeds("restart", s.WaitStable().Name, "--force", "--wait")
		load.Progress()
		old := s.WaitStable()
		s.Must(old.Stop(s.Ctx))
		load.Progress()
		load.Finish()
		s.Must(old.Start())
		s.CheckPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="completed"} 4`)
		s.CheckPoolerServes("/ready", "")
	})
	s.Step("logins", checkPoolerLogins)
	s.Step("a long transaction refuses the switchover", func(s *harness.Scenario) {
		old := s.WaitStable()
		setPoolers(s, map[string]any{"drain_timeout": "1s"})
		open := s.Pooled(s.Poolers[0], " application_name=report")
		pid := ""
		s.PooledExec(open, "BEGIN")
		s.Must(open.QueryRow(s.Ctx, "SELECT pg_backend_pid()::text").Scan(&pid))
		ctlFailsWrapped(s, "pid "+pid+` (user app, database postgres, application "report"`, "switchover", "--force")
		ctlFailsWrapped(s, `application "report"`, "restart", old.Name, "--force")
		checkSessionsPrivate(s, old, "pid "+pid)
		for _, p := range s.Poolers {
			s.PooledExec(s.Pooled(p, ""), "SELECT 1")
		}
		s.PooledExec(open, "COMMIT")
		if s.WaitStable() != old {
			s.Error("the leader has changed")
		}
	})
	s.Step("an unavailable pooler", func(s *harness.Scenario) {
		s.CtlSucceeds("poolers")
		setPoolers(s, map[string]any{"password": "wrong"})
		ctlFailsWrapped(s, "authentication failed", "switchover", "--force")
		s.SQL(s.WaitStable(), "CREATE DATABASE unconfirmed TEMPLATE template0")
		s.WaitLogin(s.Poolers[0], s.Poolers[0].DSN()+" dbname=unconfirmed") // the role has kept its password
		setPoolers(s, nil)
		s.Must(s.Poolers[1].Kill(s.Ctx))
		want := "pooler " + s.Poolers[1].HostPort()
		ctlFailsWrapped(s, want, "poolers")
		ctlFailsWrapped(s, want, "switchover", "--force")
		ctlFailsWrapped(s, want, "restart", s.WaitStable().Name, "--force")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "doctor to report the pooler", func(context.Context) (bool, string) {
			out, _ := s.CtlOutput("doctor") // it fails if it finds something
			return strings.Contains(out, s.Poolers[1].HostPort()), out
		}))
		s.WaitStable()
		s.CtlSucceeds("switchover", "--force", "--without-poolers")
		s.CheckPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="completed"} 4`)
	})
}

func checkPoolerLogins(s *harness.Scenario) {
	primary, p := s.WaitStable(), s.Poolers[0]
	s.SQL(primary, "CREATE DATABASE later TEMPLATE template0")
	s.SQL(primary, "REVOKE CONNECT ON DATABASE later FROM PUBLIC")
	s.SQL(primary, "GRANT CONNECT ON DATABASE later TO app")
	s.SQL(primary, "CREATE ROLE boss SUPERUSER LOGIN PASSWORD 'boss'")
	s.SQL(primary, "CREATE ROLE deputy LOGIN PASSWORD 'deputy' IN ROLE boss")
	s.SQL(primary, "CREATE ROLE runner LOGIN PASSWORD 'runner' IN ROLE pg_execute_server_program")
	for _, keywords := range []string{
		" user=boss password=boss", " user=deputy password=deputy", " user=runner password=runner", " password=wrong",
		" sslmode=disable",
	} {
		if _, err := p.Connect(s.Ctx, p.DSN()+keywords); err == nil {
			s.Errorf("a client logged in with%s", keywords)
		}
	}
	secrets := -1
	s.Must(s.Pooled(p, "").QueryRow(s.Ctx, "SELECT count(*) FROM pgha_pooler_lookup('app')").Scan(&secrets))
	if secrets != 0 {
		s.Error("an ordinary role can look up passwords")
	}
	dump, err := s.Cluster.Run(filepath.Join(s.Options.PostgresBin, "pg_dump"), "--schema-only", primary.DSN())
	if err != nil || strings.Contains(dump, "pgha_pooler") {
		s.Errorf("a dump must not depend on the poolers' role or function: %v\n%s", err, dump)
	}
	s.WaitLogin(p, p.DSN()+" dbname=later")
	s.ExpectCtl(0, s.ApplyArgs("databases: [{name: declared, owner: app}]", "--force"))
	if got, err := p.Connect(s.Ctx, p.DSN()+" dbname=declared"); err != nil || got.Close(s.Ctx) != nil {
		s.Errorf("could not log in to a database that apply has just created: %v", err)
	}
	s.SQL(primary, "GRANT pgha_pooler TO runner") // as for a role that has created it
	if _, err := p.Connect(s.Ctx, p.DSN()); err == nil {
		s.Error("the lookup function responds to a role that an ordinary role controls")
	}
	s.WaitProblem(primary, "role runner is a member of pgha_pooler")
	s.SQL(primary, "REVOKE pgha_pooler FROM runner")
}

// setPoolers changes pgha.poolers on all members without a restart, and undoes earlier changes.
func setPoolers(s *harness.Scenario, settings map[string]any) {
	s.Helper()
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(config map[string]any) { maps.Copy(harness.PoolerSection(config), settings) }))
	}
	s.CtlSucceeds("reload", "--force")
}

// ctlFailsWrapped is like CtlFails for a text that may be wrapped over lines.
func ctlFailsWrapped(s *harness.Scenario, want, command string, args ...string) {
	s.Helper()
	if out, err := s.CtlOutput(command, args...); err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
		s.Errorf("pghactl %s: %v, want a failure with %q", command, err, want)
	}
}
