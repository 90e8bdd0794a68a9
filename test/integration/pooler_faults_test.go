//go:build integration

package integration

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
)

// The first pooler runs under `pgha-agent pooler`, and the second is a PgBouncer that pgha does not run.
func TestPooler_PauseAlwaysEnds(t *testing.T) {
	t.Parallel()
	o := poolerOptions()
	common := o.Config
	o.Config = func(name string, config map[string]any) {
		common(name, config)
		poolerSection(config)["sslmode"] = "prefer" // the second pooler has no certificate
	}
	s := newScenario(t, o)
	s.must(s.Poolers[0].Start(s.Proxy.PrimaryAddress()))
	s.must(s.Poolers[1].StartPlain(fmt.Sprintf("postgres = host=%s port=%d", s.Proxy.Address, s.Proxy.PrimaryPort)))
	s.must(s.CreateAppUser(s.ctx))
	s.step("switchover", func(s *scenario) {
		s.waitPoolers()
		load := s.startPgbench()
		s.ctlSucceeds("switchover", "--force")
		load.progress()
		load.finish()
	})
	s.step("a person's pause is left alone", func(s *scenario) {
		for _, p := range s.Poolers {
			s.pooledExec(s.console(p), "PAUSE")
		}
		s.ctlSucceeds("switchover", "--force")
		for _, p := range s.Poolers {
			s.waitMarker(p, "state=done")
			s.pooledExec(s.console(p), "RESUME") // fails unless it is still paused
		}
	})
	s.step("the leader's agent is killed", func(s *scenario) {
		leader := s.waitStable()
		results := s.beginPause()
		s.must(leader.Kill9(s.ctx, cluster.Agent))
		for _, result := range results {
			s.must(s.awaitResult(result))
		}
		s.cancelSwitchover()
		s.must(leader.Start())
	})
	s.step("all hosts are lost", func(s *scenario) {
		s.setPoolers(map[string]any{"drain_timeout": "12s", "pause_timeout": "14s"})
		s.beginPause()
		for _, m := range s.Members {
			s.must(m.Crash(s.ctx))
		}
		s.checkPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="expired"} 1`)
		s.waitMarker(s.Poolers[1], "state=held") // its resumer was on the leader's host
		s.must(s.Etcd.Restore(s.ctx))
		s.cancelSwitchover()
		s.must(s.StartAll())
		s.waitStable()
		s.waitPoolers()
	})
	// Without the voters' heartbeats the primary fails its health check, so the pause can last until its limit.
	s.step("all agents are killed", func(s *scenario) {
		s.beginPause()
		for _, m := range s.Members {
			s.must(m.Kill9(s.ctx, cluster.Agent))
		}
		for _, p := range s.Poolers {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "the pause to end", func(context.Context) (bool, string) {
				return !s.pausedNow(p), p.HostPort()
			}))
		}
		s.cancelSwitchover()
		s.must(s.StartAll())
	})
}

// The proxy of this test leaves connections open, as a virtual IP address or a Kubernetes Service does.
func TestPooler_LostPrimary(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Poolers: 1})
	p, route := s.Poolers[0], s.Members[0].Address+":5999"
	config := "defaults\n timeout connect 1s\n timeout client 1h\n timeout server 1h\n timeout check 500ms\n" +
		"listen primary\n bind " + route + "\n option httpchk OPTIONS /primary\n"
	for _, m := range s.Members {
		config += fmt.Sprintf(" server %s %s check port %d inter 100ms rise 1 fall 2\n", m.Name, m.PG(), m.RESTPort)
	}
	path := filepath.Join(s.Dir, "haproxy.cfg")
	s.must(os.WriteFile(path, []byte(config), 0o644))
	proxy := exec.Command(s.Options.Proxy, "-db", "-f", path)
	s.must(proxy.Start())
	t.Cleanup(func() { _, _ = proxy.Process.Kill(), proxy.Wait() })
	s.must(p.Start(route))
	s.must(s.CreateAppUser(s.ctx))
	s.waitPoolers()

	old, idle, busy, open := s.waitStable(), s.pooled(p, ""), s.pooled(p, ""), s.pooled(p, "")
	s.pooledExec(open, "BEGIN; SELECT 1")
	result := s.inBackground(busy, "SELECT pg_sleep(600)")
	s.must(s.WaitFor(s.ctx, shortTimeout, "the query to run", func(context.Context) (bool, string) {
		return s.sql(old, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1", ""
	}))
	s.pooledExec(idle, "SELECT 1") // leaves an idle server connection
	s.must(old.Freeze(s.ctx, cluster.Node))
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	promoted := time.Now()
	if err := s.awaitResult(result); err == nil {
		t.Error("the query on the lost primary has succeeded")
	}
	if err := s.awaitResult(s.inBackground(open, "SELECT 1")); err == nil {
		t.Error("the transaction on the lost primary continues")
	}
	t.Logf("the connections ended %s after the promotion", time.Since(promoted).Round(time.Millisecond))
	s.must(s.WaitFor(s.ctx, shortTimeout, "the timeouts to be restored", func(context.Context) (bool, string) {
		now := s.poolerSetting(p, "query_timeout") + " " + s.poolerSetting(p, "idle_transaction_timeout")
		return now == "0 0", now
	}))
	s.pooledExec(idle, "CREATE TABLE after_failover ()")
}

func (s *scenario) waitPoolers() {
	s.Helper()
	for _, p := range s.Poolers {
		s.must(p.WaitReady(s.ctx))
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the leader to reach the poolers", func(context.Context) (bool, string) {
		out, err := s.Pghactl("poolers")
		return err == nil, fmt.Sprint(out, err)
	}))
}

func (s *scenario) console(p *cluster.Pooler) *pgx.Conn {
	s.Helper()
	return s.pooled(p, " "+p.ConsoleDSN())
}

// show returns the rows of a SHOW command by column name.
func (s *scenario) show(p *cluster.Pooler, what string) (rows []map[string]string) {
	s.Helper()
	conn := s.console(p)
	defer conn.Close(s.ctx)
	results, err := conn.PgConn().Exec(s.ctx, "SHOW "+what).ReadAll()
	s.must(err)
	for _, values := range results[0].Rows {
		row := map[string]string{}
		for i, field := range results[0].FieldDescriptions {
			row[field.Name] = string(values[i])
		}
		rows = append(rows, row)
	}
	return rows
}

func (s *scenario) poolerSetting(p *cluster.Pooler, name string) string {
	s.Helper()
	for _, row := range s.show(p, "CONFIG") {
		if row["key"] == name {
			return row["value"]
		}
	}
	s.Fatalf("PgBouncer has no setting %s", name)
	return ""
}

func (s *scenario) waitMarker(p *cluster.Pooler, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "a marker with "+want, func(context.Context) (bool, string) {
		value := s.poolerSetting(p, "ignore_startup_parameters")
		return strings.Contains(value, want), value
	}))
}

func (s *scenario) inBackground(conn *pgx.Conn, statement string) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := conn.Exec(context.Background(), statement) // the connection is closed when the test ends
		result <- err
	}()
	return result
}

func (s *scenario) awaitResult(result <-chan error) error {
	s.Helper()
	select {
	case err := <-result:
		return err
	case <-time.After(recoveryTimeout):
		s.Fatal("the statement is still waiting")
		return nil
	}
}

// beginPause starts a switchover that an open transaction holds up. It returns when each pooler is paused, with the
// result of a statement that waits there.
func (s *scenario) beginPause() (results []<-chan error) {
	s.Helper()
	s.waitPoolers()
	s.pooledExec(s.pooled(s.Poolers[0], ""), "BEGIN; SELECT 1")
	var clients []*pgx.Conn
	for _, p := range s.Poolers {
		clients = append(clients, s.pooled(p, ""))
	}
	ctl := exec.Command(s.Options.Ctl, "-c", s.CtlConfig(), "switchover", "--force")
	s.must(s.StartClient(ctl))
	defer func() { _, _ = ctl.Process.Kill(), ctl.Wait() }()
	for i, p := range s.Poolers {
		s.waitMarker(p, "state=held")
		s.must(s.WaitFor(s.ctx, shortTimeout, "the pause", func(context.Context) (bool, string) { return s.pausedNow(p), "" }))
		results = append(results, s.inBackground(clients[i], "SELECT 1"))
		s.must(s.WaitFor(s.ctx, shortTimeout, "a waiting client", func(context.Context) (bool, string) {
			list := fmt.Sprint(s.show(p, "CLIENTS"))
			return strings.Contains(list, "state:waiting"), list
		}))
	}
	return results
}

// pausedNow reports whether p is paused as a whole. PgBouncer then rejects any PAUSE before it looks at the argument.
func (s *scenario) pausedNow(p *cluster.Pooler) bool {
	conn := s.console(p)
	defer conn.Close(s.ctx)
	_, err := conn.Exec(s.ctx, "PAUSE pgbouncer")
	return strings.Contains(fmt.Sprint(err), "already")
}

// cancelSwitchover removes the request, which the next agents would otherwise carry out.
func (s *scenario) cancelSwitchover() {
	s.Helper()
	_, err := s.Etcd.Client().Delete(s.ctx, "/service/"+s.Options.Scope+"/failover")
	s.must(err)
}
