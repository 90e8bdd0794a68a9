//go:build integration

package clients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The first pooler runs under `pgha-agent pooler`, and the second is a PgBouncer that pgha does not run.
func TestPooler_PauseAlwaysEnds(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := harness.PoolerOptions()
	common := o.Config
	o.Config = func(name string, config map[string]any) {
		common(name, config)
		harness.PoolerSection(config)["sslmode"] = "prefer" // the second pooler has no certificate
	}
	s := harness.New(t, o)
	s.Must(s.Poolers[0].Start(s.Proxy.PrimaryAddress()))
	s.Must(s.Poolers[1].StartPlain(fmt.Sprintf("postgres = host=%s port=%d", s.Proxy.Address, s.Proxy.PrimaryPort)))
	s.Must(s.CreateAppUser(s.Ctx))
	s.Step("switchover", func(s *harness.Scenario) {
		waitPoolers(s)
		load := s.StartPgbench()
		s.CtlSucceeds("switchover", "--force")
		load.Progress()
		load.Finish()
	})
	s.Step("a person's pause is left alone", func(s *harness.Scenario) {
		for _, p := range s.Poolers {
			s.PooledExec(console(s, p), "PAUSE")
		}
		s.CtlSucceeds("switchover", "--force")
		for _, p := range s.Poolers {
			waitMarker(s, p, "state=done")
			s.PooledExec(console(s, p), "RESUME") // fails unless it is still paused
		}
	})
	s.Step("the leader's agent is killed", func(s *harness.Scenario) {
		leader := s.WaitStable()
		results := beginPause(s)
		s.Must(leader.Kill9(s.Ctx, cluster.Agent))
		for _, result := range results {
			s.Must(s.AwaitResult(result))
		}
		cancelSwitchover(s)
		s.Must(leader.Start())
	})
	s.Step("all hosts are lost", func(s *harness.Scenario) {
		setPoolers(s, map[string]any{"drain_timeout": "12s", "pause_timeout": "14s"})
		beginPause(s)
		for _, m := range s.Members {
			s.Must(m.Crash(s.Ctx))
		}
		s.CheckPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="expired"} 1`)
		waitMarker(s, s.Poolers[1], "state=held") // its resumer was on the leader's host
		s.Must(s.Etcd.Restore(s.Ctx))
		cancelSwitchover(s)
		s.Must(s.StartAll())
		s.WaitStable()
		waitPoolers(s)
	})
	// Without the voters' heartbeats the primary fails its health check, so the pause can last until its limit.
	s.Step("all agents are killed", func(s *harness.Scenario) {
		beginPause(s)
		for _, m := range s.Members {
			s.Must(m.Kill9(s.Ctx, cluster.Agent))
		}
		for _, p := range s.Poolers {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the pause to end", func(context.Context) (bool, string) {
				return !pausedNow(s, p), p.HostPort()
			}))
		}
		cancelSwitchover(s)
		s.Must(s.StartAll())
	})
}

// The proxy of this test leaves connections open, as a virtual IP address or a Kubernetes Service does.
func TestPooler_LostPrimary(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Poolers: 1})
	p, route := s.Poolers[0], s.Members[0].Address+":5999"
	config := "defaults\n timeout connect 1s\n timeout client 1h\n timeout server 1h\n timeout check 500ms\n" +
		"listen primary\n bind " + route + "\n option httpchk OPTIONS /primary\n"
	for _, m := range s.Members {
		config += fmt.Sprintf(" server %s %s check port %d inter 100ms rise 1 fall 2\n", m.Name, m.PG(), m.RESTPort)
	}
	path := filepath.Join(s.Dir, "haproxy.cfg")
	s.Must(os.WriteFile(path, []byte(config), 0o644))
	proxy := exec.Command(s.Options.Proxy, "-db", "-f", path)
	s.Must(proxy.Start())
	t.Cleanup(func() { _, _ = proxy.Process.Kill(), proxy.Wait() })
	s.Must(p.Start(route))
	s.Must(s.CreateAppUser(s.Ctx))
	waitPoolers(s)

	old, idle, busy, open := s.WaitStable(), s.Pooled(p, ""), s.Pooled(p, ""), s.Pooled(p, "")
	s.PooledExec(open, "BEGIN; SELECT 1")
	result := s.InBackground(busy, "SELECT pg_sleep(600)")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the query to run", func(context.Context) (bool, string) {
		return s.SQL(old, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1", ""
	}))
	s.PooledExec(idle, "SELECT 1") // leaves an idle server connection
	s.Must(old.Freeze(s.Ctx, cluster.Node))
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	promoted := time.Now()
	if err := s.AwaitResult(result); err == nil {
		t.Error("the query on the lost primary has succeeded")
	}
	if err := s.AwaitResult(s.InBackground(open, "SELECT 1")); err == nil {
		t.Error("the transaction on the lost primary continues")
	}
	t.Logf("the connections ended %s after the promotion", time.Since(promoted).Round(time.Millisecond))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the timeouts to be restored", func(context.Context) (bool, string) {
		now := poolerSetting(s, p, "query_timeout") + " " + poolerSetting(s, p, "idle_transaction_timeout")
		return now == "0 0", now
	}))
	s.PooledExec(idle, "CREATE TABLE after_failover ()")
}

func waitPoolers(s *harness.Scenario) {
	s.Helper()
	for _, p := range s.Poolers {
		s.Must(p.WaitReady(s.Ctx))
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the leader to reach the poolers", func(context.Context) (bool, string) {
		out, err := s.Pghactl("poolers")
		return err == nil, fmt.Sprint(out, err)
	}))
}

func console(s *harness.Scenario, p *cluster.Pooler) *pgx.Conn {
	s.Helper()
	return s.Pooled(p, " "+p.ConsoleDSN())
}

// show returns the rows of a SHOW command by column name.
func show(s *harness.Scenario, p *cluster.Pooler, what string) (rows []map[string]string) {
	s.Helper()
	conn := console(s, p)
	defer conn.Close(s.Ctx)
	results, err := conn.PgConn().Exec(s.Ctx, "SHOW "+what).ReadAll()
	s.Must(err)
	for _, values := range results[0].Rows {
		row := map[string]string{}
		for i, field := range results[0].FieldDescriptions {
			row[field.Name] = string(values[i])
		}
		rows = append(rows, row)
	}
	return rows
}

func poolerSetting(s *harness.Scenario, p *cluster.Pooler, name string) string {
	s.Helper()
	for _, row := range show(s, p, "CONFIG") {
		if row["key"] == name {
			return row["value"]
		}
	}
	s.Fatalf("PgBouncer has no setting %s", name)
	return ""
}

func waitMarker(s *harness.Scenario, p *cluster.Pooler, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a marker with "+want, func(context.Context) (bool, string) {
		value := poolerSetting(s, p, "ignore_startup_parameters")
		return strings.Contains(value, want), value
	}))
}

// beginPause starts a switchover that an open transaction holds up. It returns when each pooler is paused, with the
// result of a statement that waits there.
func beginPause(s *harness.Scenario) (results []<-chan error) {
	s.Helper()
	waitPoolers(s)
	s.PooledExec(s.Pooled(s.Poolers[0], ""), "BEGIN; SELECT 1")
	var clients []*pgx.Conn
	for _, p := range s.Poolers {
		clients = append(clients, s.Pooled(p, ""))
	}
	ctl := exec.Command(s.Options.Ctl, "-c", s.CtlConfig(), "switchover", "--force")
	s.Must(s.StartClient(ctl))
	defer func() { _, _ = ctl.Process.Kill(), ctl.Wait() }()
	for i, p := range s.Poolers {
		waitMarker(s, p, "state=held")
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the pause", func(context.Context) (bool, string) { return pausedNow(s, p), "" }))
		results = append(results, s.InBackground(clients[i], "SELECT 1"))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a waiting client", func(context.Context) (bool, string) {
			list := fmt.Sprint(show(s, p, "CLIENTS"))
			return strings.Contains(list, "state:waiting"), list
		}))
	}
	return results
}

// pausedNow reports whether p is paused as a whole. PgBouncer then rejects any PAUSE before it looks at the argument.
func pausedNow(s *harness.Scenario, p *cluster.Pooler) bool {
	conn := console(s, p)
	defer conn.Close(s.Ctx)
	_, err := conn.Exec(s.Ctx, "PAUSE pgbouncer")
	return strings.Contains(fmt.Sprint(err), "already")
}

// cancelSwitchover removes the request, which the next agents would otherwise carry out.
func cancelSwitchover(s *harness.Scenario) {
	s.Helper()
	_, err := s.Etcd.Client().Delete(s.Ctx, "/service/"+s.Options.Scope+"/failover")
	s.Must(err)
}
