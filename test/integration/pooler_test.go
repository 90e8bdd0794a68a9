//go:build integration

package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// poolerOptions returns a cluster with two poolers whose timeouts tolerate a busy machine.
func poolerOptions() cluster.Options {
	return cluster.Options{
		HAProxy: true, Poolers: 2,
		Parameters: map[string]any{"max_connections": 100},
		Config:     func(_ string, config map[string]any) { poolerSection(config)["drain_timeout"] = "25s" },
	}
}

func poolerSection(config map[string]any) map[string]any {
	return config["pgha"].(map[string]any)["poolers"].(map[string]any)
}

func TestPooler_PlannedChanges(t *testing.T) {
	t.Parallel()
	s := newScenario(t, poolerOptions())
	s.must(s.StartPoolers(s.ctx, "--set", "default_pool_size=3")) // four clients must share server connections
	s.step("prepared statements survive a switchover", (*scenario).checkPreparedStatements)
	s.step("clients see no error", func(s *scenario) {
		load := s.startPgbench()
		s.ctlSucceeds("switchover", "--force")
		load.progress()
		s.ctlSucceeds("restart", s.waitStable().Name, "--force", "--wait")
		load.progress()
		old := s.waitStable()
		s.must(old.Stop(s.ctx))
		load.progress()
		load.finish()
		s.must(old.Start())
		s.checkPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="completed"} 4`)
		s.checkPoolerServes("/ready", "")
	})
	s.step("logins", (*scenario).checkPoolerLogins)
	s.step("a long transaction refuses the switchover", func(s *scenario) {
		old := s.waitStable()
		s.setPoolers(map[string]any{"drain_timeout": "1s"})
		open := s.pooled(s.Poolers[0], " application_name=report")
		pid := ""
		s.pooledExec(open, "BEGIN")
		s.must(open.QueryRow(s.ctx, "SELECT pg_backend_pid()::text").Scan(&pid))
		s.ctlFailsWrapped("pid "+pid+` (user app, database postgres, application "report"`, "switchover", "--force")
		s.ctlFailsWrapped(`application "report"`, "restart", old.Name, "--force")
		s.checkSessionsPrivate(old, "pid "+pid)
		for _, p := range s.Poolers {
			s.pooledExec(s.pooled(p, ""), "SELECT 1")
		}
		s.pooledExec(open, "COMMIT")
		if s.waitStable() != old {
			s.Error("the leader has changed")
		}
	})
	s.step("an unavailable pooler", func(s *scenario) {
		s.ctlSucceeds("poolers")
		s.setPoolers(map[string]any{"password": "wrong"})
		s.ctlFailsWrapped("authentication failed", "switchover", "--force")
		s.sql(s.waitStable(), "CREATE DATABASE unconfirmed TEMPLATE template0")
		s.waitLogin(s.Poolers[0], s.Poolers[0].DSN()+" dbname=unconfirmed") // the role has kept its password
		s.setPoolers(nil)
		s.must(s.Poolers[1].Kill(s.ctx))
		want := "pooler " + s.Poolers[1].HostPort()
		s.ctlFailsWrapped(want, "poolers")
		s.ctlFailsWrapped(want, "switchover", "--force")
		s.ctlFailsWrapped(want, "restart", s.waitStable().Name, "--force")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "doctor to report the pooler", func(context.Context) (bool, string) {
			out, _ := s.ctlOutput("doctor") // it fails if it finds something
			return strings.Contains(out, s.Poolers[1].HostPort()), out
		}))
		s.waitStable()
		s.ctlSucceeds("switchover", "--force", "--without-poolers")
		s.checkPoolerServes("/metrics", `pgha_pooler_pauses_total{outcome="completed"} 4`)
	})
}

func (s *scenario) checkPoolerLogins() {
	primary, p := s.waitStable(), s.Poolers[0]
	s.sql(primary, "CREATE DATABASE later TEMPLATE template0")
	s.sql(primary, "REVOKE CONNECT ON DATABASE later FROM PUBLIC")
	s.sql(primary, "GRANT CONNECT ON DATABASE later TO app")
	s.sql(primary, "CREATE ROLE boss SUPERUSER LOGIN PASSWORD 'boss'")
	s.sql(primary, "CREATE ROLE deputy LOGIN PASSWORD 'deputy' IN ROLE boss")
	s.sql(primary, "CREATE ROLE runner LOGIN PASSWORD 'runner' IN ROLE pg_execute_server_program")
	for _, keywords := range []string{
		" user=boss password=boss", " user=deputy password=deputy", " user=runner password=runner", " password=wrong",
		" sslmode=disable",
	} {
		if _, err := p.Connect(s.ctx, p.DSN()+keywords); err == nil {
			s.Errorf("a client logged in with%s", keywords)
		}
	}
	secrets := -1
	s.must(s.pooled(p, "").QueryRow(s.ctx, "SELECT count(*) FROM pgha_pooler_lookup('app')").Scan(&secrets))
	if secrets != 0 {
		s.Error("an ordinary role can look up passwords")
	}
	dump, err := s.Cluster.Run(filepath.Join(s.Options.PostgresBin, "pg_dump"), "--schema-only", primary.DSN())
	if err != nil || strings.Contains(dump, "pgha_pooler") {
		s.Errorf("a dump must not depend on the poolers' role or function: %v\n%s", err, dump)
	}
	s.waitLogin(p, p.DSN()+" dbname=later")
	s.expectCtl(0, s.applyArgs("databases: [{name: declared, owner: app}]", "--force"))
	if got, err := p.Connect(s.ctx, p.DSN()+" dbname=declared"); err != nil || got.Close(s.ctx) != nil {
		s.Errorf("could not log in to a database that apply has just created: %v", err)
	}
	s.sql(primary, "GRANT pgha_pooler TO runner") // as for a role that has created it
	if _, err := p.Connect(s.ctx, p.DSN()); err == nil {
		s.Error("the lookup function responds to a role that an ordinary role controls")
	}
	s.waitProblem(primary, "role runner is a member of pgha_pooler")
	s.sql(primary, "REVOKE pgha_pooler FROM runner")
}

// setPoolers changes pgha.poolers on all members without a restart, and undoes earlier changes.
func (s *scenario) setPoolers(settings map[string]any) {
	s.Helper()
	for _, m := range s.Members {
		s.must(m.Reconfigure(func(config map[string]any) { maps.Copy(poolerSection(config), settings) }))
	}
	s.ctlSucceeds("reload", "--force")
}

// ctlFailsWrapped is like ctlFails for a text that may be wrapped over lines.
func (s *scenario) ctlFailsWrapped(want, command string, args ...string) {
	s.Helper()
	if out, err := s.ctlOutput(command, args...); err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
		s.Errorf("pghactl %s: %v, want a failure with %q", command, err, want)
	}
}

func (s *scenario) checkPoolerServes(path, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, path+" with "+want, func(context.Context) (bool, string) {
		resp, err := s.Poolers[0].Get(path)
		s.must(err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return err == nil && resp.StatusCode == 200 && bytes.Contains(body, []byte(want)), string(body)
	}))
}

// pooled returns a client of p that stays connected until the test ends. keywords are added to its connection string.
func (s *scenario) pooled(p *cluster.Pooler, keywords string) *pgx.Conn {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, shortTimeout)
	defer cancel()
	conn, err := p.Connect(ctx, p.DSN()+keywords)
	s.must(err)
	s.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}

func (s *scenario) pooledExec(conn *pgx.Conn, statement string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, shortTimeout)
	defer cancel()
	_, err := conn.Exec(ctx, statement)
	s.must(err)
}

// pgbenchLoad is two pgbench processes on each pooler: one keeps its connections, and one reconnects for each
// transaction. Each inserts rows with its own number.
type pgbenchLoad struct {
	s    *scenario
	dir  string
	runs []*exec.Cmd
}

func (s *scenario) startPgbench() *pgbenchLoad {
	s.Helper()
	l := &pgbenchLoad{s: s, dir: s.TempDir()}
	s.pooledExec(s.pooled(s.Poolers[0], ""), "DROP TABLE IF EXISTS pooled; CREATE TABLE pooled (run int)")
	script := filepath.Join(l.dir, "script")
	s.must(os.WriteFile(script, []byte("BEGIN;\nINSERT INTO pooled VALUES (:run);\nEND;\n"), 0o644))
	for _, p := range s.Poolers {
		for _, args := range [][]string{{"-c", "3", "-R", "50"}, {"-c", "1", "-R", "5", "-C"}} {
			cmd := exec.Command(filepath.Join(s.Options.PostgresBin, "pgbench"), append(args, "-n", "-f", script, "-T", "3600",
				"-D", fmt.Sprint("run=", len(l.runs)), "-l", "--log-prefix", filepath.Join(l.dir, "log"), p.DSN())...)
			cmd.Stdout, cmd.Stderr, cmd.Dir = new(bytes.Buffer), new(bytes.Buffer), s.Dir
			s.must(cmd.Start())
			s.Cleanup(func() { _ = cmd.Process.Kill() })
			l.runs = append(l.runs, cmd)
		}
	}
	l.progress()
	return l
}

// progress waits until every pgbench has committed further transactions.
func (l *pgbenchLoad) progress() {
	s := l.s
	s.Helper()
	primary, err := s.WaitPrimary(s.ctx, promoteTimeout)
	s.must(err)
	before := s.sql(primary, "SELECT txid_current()")
	query := "SELECT count(DISTINCT run) FROM pooled WHERE xmin::text::bigint > " + before
	if err := s.WaitFor(s.ctx, recoveryTimeout, "every pgbench to commit", func(ctx context.Context) (bool, string) {
		runs, err := primary.SQL(ctx, query)
		return runs == strconv.Itoa(len(l.runs)), fmt.Sprint(runs, err)
	}); err != nil {
		l.finish()
		s.Fatal(err)
	}
}

// pgbenchTransaction is a line of pgbench's log. The latency includes the wait for a connection.
type pgbenchTransaction struct {
	end     time.Time
	latency time.Duration
}

// finish stops the load, checks that no client failed and no commit was lost, and returns all transactions.
func (l *pgbenchLoad) finish() (all []pgbenchTransaction) {
	s := l.s
	s.Helper()
	for _, cmd := range l.runs {
		_ = cmd.Process.Signal(unix.SIGALRM) // ends the run as -T does; Wait reports a process that has failed
		kill := time.AfterFunc(shortTimeout, func() { _ = cmd.Process.Kill() })
		if err := cmd.Wait(); err != nil || cmd.Stderr.(*bytes.Buffer).Len() > 0 {
			s.Errorf("pgbench %s: %v\n%s", strings.Join(cmd.Args[1:6], " "), err, cmd.Stderr)
		}
		kill.Stop()
	}
	logs, err := filepath.Glob(filepath.Join(l.dir, "log*"))
	s.must(err)
	for _, path := range logs {
		text, err := os.ReadFile(path)
		s.must(err)
		for line := range strings.Lines(string(text)) {
			var client, number, latency, script, seconds, micros int64
			_, err := fmt.Sscan(line, &client, &number, &latency, &script, &seconds, &micros)
			s.must(err)
			all = append(all, pgbenchTransaction{time.Unix(seconds, micros*1000), time.Duration(latency) * time.Microsecond})
		}
	}
	if rows := s.sql(s.waitStable(), "SELECT count(*) FROM pooled"); rows != strconv.Itoa(len(all)) {
		s.Errorf("pgbench committed %d rows, but the primary has %s", len(all), rows)
	}
	return all
}

// `make pooler-test` runs this test. PGHA_SWITCHOVERS changes the number of switchovers.
func TestPooler_FiftySwitchovers(t *testing.T) {
	count := 50
	if text := os.Getenv("PGHA_SWITCHOVERS"); text != "" {
		if _, err := fmt.Sscan(text, &count); err != nil || count < 1 {
			t.Fatalf("PGHA_SWITCHOVERS=%s: expected a positive number", text)
		}
	}
	s := newScenario(t, poolerOptions())
	s.must(s.StartPoolers(s.ctx))
	load := s.startPgbench()
	var starts []time.Time
	for range count {
		old := s.waitStable()
		starts = append(starts, time.Now())
		_, err := s.Pghactl("switchover", "--leader", old.Name, "--force")
		s.must(err)
		load.progress()
	}
	s.checkPoolerServes("/metrics", fmt.Sprintf(`pgha_pooler_pauses_total{outcome="completed"} %d`, count))
	transactions := load.finish()
	var latencies []time.Duration
	worst := make([]time.Duration, count)
	for _, tx := range transactions {
		latencies = append(latencies, tx.latency)
		if i, _ := slices.BinarySearchFunc(starts, tx.end, time.Time.Compare); i > 0 {
			worst[i-1] = max(worst[i-1], tx.latency)
		}
	}
	slices.Sort(latencies)
	slices.Sort(worst)
	usual := latencies[len(latencies)/2]
	added := func(i int) time.Duration { return (worst[i] - usual).Round(time.Millisecond) }
	t.Logf("%d switchovers, %d transactions, median latency %s", count, len(transactions), usual.Round(100*time.Microsecond))
	t.Logf("latency added to the slowest transaction of each switchover: min %s, median %s, p90 %s, max %s",
		added(0), added(count/2), added(count*9/10), added(count-1))
}
