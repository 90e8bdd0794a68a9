//go:build integration

package harness

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

func (s *Scenario) InBackground(conn *pgx.Conn, statement string) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := conn.Exec(context.Background(), statement) // the connection is closed when the test ends
		result <- err
	}()
	return result
}

func (s *Scenario) AwaitResult(result <-chan error) error {
	s.Helper()
	select {
	case err := <-result:
		return err
	case <-time.After(RecoveryTimeout):
		s.Fatal("the statement is still waiting")
		return nil
	}
}

// DeclarePooledRole declares the role shop and its database, and returns one client on each pooler.
func (s *Scenario) DeclarePooledRole() (clients []*pgx.Conn) {
	s.Helper()
	s.ExpectCtl(0, s.ApplyArgs("{roles: [{name: shop, password: generate}], databases: [{name: shop, owner: shop}]}", "--force"))
	primary := s.WaitStable()
	password, err := os.ReadFile(filepath.Join(primary.StateDir(), "credentials", "shop", "password"))
	s.Must(err)
	login := " user=shop dbname=shop password=" + strings.TrimSpace(string(password))
	for _, p := range s.Poolers {
		s.WaitLogin(p, p.DSN()+login)
		clients = append(clients, s.Pooled(p, login))
	}
	return clients
}

func (s *Scenario) PooledValue(conn *pgx.Conn, query string) (value string) {
	s.Helper()
	s.Must(conn.QueryRow(s.Ctx, query).Scan(&value))
	return value
}

// WaitLogin waits until the leader has made logins to a new database possible.
func (s *Scenario) WaitLogin(p *cluster.Pooler, dsn string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, "a login through the pooler", func(ctx context.Context) (bool, string) {
		conn, err := p.Connect(ctx, dsn)
		if err == nil {
			err = conn.Close(ctx)
		}
		return err == nil, fmt.Sprint(err)
	}))
}

// PoolerOptions returns a cluster with two poolers whose timeouts tolerate a busy machine.
func PoolerOptions() cluster.Options {
	return cluster.Options{
		HAProxy: true, Poolers: 2,
		Parameters: map[string]any{"max_connections": 100},
		Config:     func(_ string, config map[string]any) { PoolerSection(config)["drain_timeout"] = "25s" },
	}
}

func PoolerSection(config map[string]any) map[string]any {
	return config["pgha"].(map[string]any)["poolers"].(map[string]any)
}

func (s *Scenario) CheckPoolerServes(path, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, path+" with "+want, func(context.Context) (bool, string) {
		resp, err := s.Poolers[0].Get(path)
		s.Must(err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return err == nil && resp.StatusCode == 200 && bytes.Contains(body, []byte(want)), string(body)
	}))
}

// Pooled returns a client of p that stays connected until the test ends. keywords are added to its connection string.
func (s *Scenario) Pooled(p *cluster.Pooler, keywords string) *pgx.Conn {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Ctx, ShortTimeout)
	defer cancel()
	conn, err := p.Connect(ctx, p.DSN()+keywords)
	s.Must(err)
	s.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}

func (s *Scenario) PooledExec(conn *pgx.Conn, statement string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Ctx, ShortTimeout)
	defer cancel()
	_, err := conn.Exec(ctx, statement)
	s.Must(err)
}

// PgbenchLoad is two pgbench processes on each pooler: one keeps its connections, and one reconnects for each
// transaction. Each inserts rows with its own number.
type PgbenchLoad struct {
	s    *Scenario
	dir  string
	runs []*exec.Cmd
}

func (s *Scenario) StartPgbench() *PgbenchLoad {
	s.Helper()
	l := &PgbenchLoad{s: s, dir: s.TempDir()}
	s.PooledExec(s.Pooled(s.Poolers[0], ""), "DROP TABLE IF EXISTS pooled; CREATE TABLE pooled (run int)")
	script := filepath.Join(l.dir, "script")
	s.Must(os.WriteFile(script, []byte("BEGIN;\nINSERT INTO pooled VALUES (:run);\nEND;\n"), 0o644))
	for _, p := range s.Poolers {
		for _, args := range [][]string{{"-c", "3", "-R", "50"}, {"-c", "1", "-R", "5", "-C"}} {
			cmd := exec.Command(filepath.Join(s.Options.PostgresBin, "pgbench"), append(args, "-n", "-f", script, "-T", "3600",
				"-D", fmt.Sprint("run=", len(l.runs)), "-l", "--log-prefix", filepath.Join(l.dir, "log"), p.DSN())...)
			cmd.Stdout, cmd.Stderr, cmd.Dir = new(bytes.Buffer), new(bytes.Buffer), s.Dir
			s.Must(cmd.Start())
			s.Cleanup(func() { _ = cmd.Process.Kill() })
			l.runs = append(l.runs, cmd)
		}
	}
	l.Progress()
	return l
}

// Progress waits until every pgbench has committed further transactions.
func (l *PgbenchLoad) Progress() {
	s := l.s
	s.Helper()
	primary, err := s.WaitPrimary(s.Ctx, PromoteTimeout)
	s.Must(err)
	before := s.SQL(primary, "SELECT txid_current()")
	query := "SELECT count(DISTINCT run) FROM pooled WHERE xmin::text::bigint > " + before
	if err := s.WaitFor(s.Ctx, RecoveryTimeout, "every pgbench to commit", func(ctx context.Context) (bool, string) {
		runs, err := primary.SQL(ctx, query)
		return runs == strconv.Itoa(len(l.runs)), fmt.Sprint(runs, err)
	}); err != nil {
		l.Finish()
		s.Fatal(err)
	}
}

// PgbenchTransaction is a line of pgbench's log. The latency includes the wait for a connection.
type PgbenchTransaction struct {
	End     time.Time
	Latency time.Duration
}

// Finish stops the load, checks that no client failed and no commit was lost, and returns all transactions.
func (l *PgbenchLoad) Finish() (all []PgbenchTransaction) {
	s := l.s
	s.Helper()
	for _, cmd := range l.runs {
		_ = cmd.Process.Signal(unix.SIGALRM) // ends the run as -T does; Wait reports a process that has failed
		kill := time.AfterFunc(ShortTimeout, func() { _ = cmd.Process.Kill() })
		if err := cmd.Wait(); err != nil || cmd.Stderr.(*bytes.Buffer).Len() > 0 {
			s.Errorf("pgbench %s: %v\n%s", strings.Join(cmd.Args[1:6], " "), err, cmd.Stderr)
		}
		kill.Stop()
	}
	logs, err := filepath.Glob(filepath.Join(l.dir, "log*"))
	s.Must(err)
	for _, path := range logs {
		text, err := os.ReadFile(path)
		s.Must(err)
		for line := range strings.Lines(string(text)) {
			var client, number, latency, script, seconds, micros int64
			_, err := fmt.Sscan(line, &client, &number, &latency, &script, &seconds, &micros)
			s.Must(err)
			all = append(all, PgbenchTransaction{time.Unix(seconds, micros*1000), time.Duration(latency) * time.Microsecond})
		}
	}
	if rows := s.SQL(s.WaitStable(), "SELECT count(*) FROM pooled"); rows != strconv.Itoa(len(all)) {
		s.Errorf("pgbench committed %d rows, but the primary has %s", len(all), rows)
	}
	return all
}

func (s *Scenario) RunPgbenchOn(m *cluster.Member, args ...string) {
	s.Helper()
	bin := filepath.Dir(s.SQL(m, "SELECT setting || '/' FROM pg_config WHERE name = 'BINDIR'"))
	if out, err := s.Cluster.Run(filepath.Join(bin, "pgbench"), append(args, m.DSN())...); err != nil {
		s.Fatalf("pgbench: %v\n%s", err, out)
	}
}

// ConnectOnce opens a session through the proxy without a retry, and returns it with the address of its server.
func (s *Scenario) ConnectOnce(address string) (conn *pgx.Conn, server string) {
	s.Helper()
	dsn := strings.Replace(s.ProxyDSN(), s.Proxy.PrimaryAddress(), address, 1)
	conn, err := s.Connect(s.Ctx, dsn, func(c *pgx.ConnConfig) { c.ConnectTimeout = ShortTimeout })
	s.Must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	s.Must(conn.QueryRow(s.Ctx, "SELECT host(inet_server_addr()) || ':' || inet_server_port()").Scan(&server))
	return conn, server
}

// ProxySession connects through the proxy until it reaches m.
func (s *Scenario) ProxySession(address string, m *cluster.Member) (conn *pgx.Conn) {
	s.Helper()
	var others []*pgx.Conn // they stay open meanwhile, because the standby with the fewest connections gets the next
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "a session on "+m.Name, func(context.Context) (bool, string) {
		var server string
		if conn, server = s.ConnectOnce(address); server != m.PG() {
			others = append(others, conn)
		}
		if len(others) > 8 {
			_, others = others[0].Close(s.Ctx), others[1:]
		}
		return server == m.PG(), "reached " + server
	}))
	for _, other := range others {
		_ = other.Close(s.Ctx)
	}
	return conn
}
