//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
)

// Each pool has one server connection, so every client gets the session that the previous one has used.
func TestPooler_ClientsAreIsolated(t *testing.T) {
	t.Parallel()
	s := newScenario(t, poolerOptions())
	writes, reads := s.Poolers[0], s.Poolers[1]
	s.must(writes.Start(s.Proxy.PrimaryAddress(), "--set", "default_pool_size=1"))
	s.must(s.CreateAppUser(s.ctx))
	s.must(writes.WaitReady(s.ctx))
	s.must(reads.Start(s.Proxy.ReplicaAddress(), "--set", "default_pool_size=1", "--replicas"))
	s.must(reads.WaitReady(s.ctx))
	s.Logf("%s", s.show(writes, "VERSION")[0]["version"])
	s.sql(s.waitStable(), "CREATE ROLE other ROLE app")
	s.pooledExec(s.pooled(writes, ""), "CREATE TABLE w (i serial PRIMARY KEY); INSERT INTO w DEFAULT VALUES")
	s.step("dumps and restores", func(s *scenario) {
		s.checkDumpsRefused(writes, "port 5000")
		s.checkDumpsRefused(reads, "port 5001")
	})
	s.step("session state", func(s *scenario) {
		s.checkNoResidue(writes, "LISTEN x", "CREATE TEMP TABLE t AS SELECT 1", "BEGIN; CREATE TEMPORARY\nTABLE t (); COMMIT")
		s.checkNoResidue(reads)
	})
	s.step("what clients may rely on", func(s *scenario) { s.checkPooledProtocol(writes) })
	s.step("a missing database", func(s *scenario) { s.checkMissingDatabase(writes) })
}

func (s *scenario) checkDumpsRefused(p *cluster.Pooler, remedy string) {
	run := func(program string, args ...string) (string, error) {
		out, err := s.Cluster.Run(filepath.Join(s.Options.PostgresBin, program), args...)
		return fmt.Sprint(out, err), err
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the table", func(ctx context.Context) (bool, string) {
		out, err := run("psql", "-Xc", "TABLE w", p.DSN())
		return err == nil, out
	}))
	host, port, _ := strings.Cut(s.Proxy.PrimaryAddress(), ":")
	session := p.DSN() + " host=" + host + " port=" + port
	dir, client := s.TempDir(), s.pooled(p, "")
	archive, script := filepath.Join(dir, "archive"), filepath.Join(dir, "script")
	for file, format := range map[string]string{archive: "custom", script: "plain"} {
		_, err := run("pg_dump", "--table=w", "--clean", "--format", format, "--file", file, session)
		s.must(err)
	}
	for _, command := range [][]string{
		{"pg_dump", p.DSN()},
		{"pg_dump", p.DSN() + " application_name=nightly"},
		{"pg_dumpall", "--dbname", p.DSN()},
		{"pg_restore", "--clean", "--dbname", p.DSN(), archive},
		{"psql", "-X", "--file", script, p.DSN()},
		{"psql", "-X", "--single-transaction", "--file", script, p.DSN()},
	} {
		if out, err := run(command[0], command[1:]...); err == nil || !strings.Contains(out, "Connect to "+remedy) {
			s.Errorf("%s was not refused with the remedy: %s", command, out)
		}
		s.pooledExec(client, "TABLE w")
	}
	// The remedy works.
	before, err := run("pg_dump", "--table=w", session)
	s.must(err)
	_, err = run("pg_restore", "--clean", "--exit-on-error", "--dbname", session, archive)
	s.must(err)
	after, _ := run("pg_dump", "--table=w", session)
	if key := regexp.MustCompile(`restrict \w+`); key.ReplaceAllString(before, "") != key.ReplaceAllString(after, "") {
		s.Errorf("the restore has changed\n%s\nto\n%s", before, after)
	}
}

const sessionState = `SELECT concat_ws('|', pg_backend_pid(), current_user, current_setting('search_path'),
 current_setting('work_mem'), current_setting('statement_timeout'), current_setting('transaction_read_only'),
 current_setting('TimeZone'), current_setting('application_name'), coalesce(current_setting('app.tenant', true), ''),
 to_regclass('t'), (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
 (SELECT count(*) FROM pg_listening_channels()), (SELECT count(*) FROM pg_cursors),
 (SELECT count(*) FROM pg_prepared_statements WHERE from_sql))`

func (s *scenario) pooledValue(conn *pgx.Conn, query string) (value string) {
	s.Helper()
	s.must(conn.QueryRow(s.ctx, query).Scan(&value))
	return value
}

func (s *scenario) checkNoResidue(p *cluster.Pooler, more ...string) {
	observer := s.pooled(p, " application_name=it's")
	for _, statement := range append(more,
		"SET search_path = ''", "SET search_path=elsewhere;", "/* x */ set work_mem = '77MB'", "SET ROLE other",
		"SET app.tenant = 1", "SET TimeZone = 'Asia/Tokyo'", "SET statement_timeout = '1h'",
		"SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY", "BEGIN; SET work_mem = '77MB'; COMMIT",
		"SELECT SET_CONFIG('app.tenant', '1', false)", "DO 'BEGIN SET work_mem = 77777; END'",
		"SELECT pg_advisory_lock(1)", "SELECT pg_try_advisory_lock_shared(1)", "PREPARE mine AS SELECT 1",
		"DECLARE c CURSOR WITH HOLD FOR SELECT 1", "SELECT pg_advisory_lock(1), 1 / (random() * 0)::int",
		"SELECT '"+strings.Repeat("x", 200_000)+"', pg_advisory_lock(1)",
	) {
		for _, extended := range []bool{false, true} {
			want, client := s.pooledValue(observer, sessionState), s.pooled(p, "").PgConn()
			var err error
			if extended && !strings.HasPrefix(statement, "BEGIN") {
				err = client.ExecParams(s.ctx, statement, nil, nil, nil, nil).Read().Err
			} else {
				err = client.Exec(s.ctx, statement).Close()
			}
			if (err != nil) != strings.Contains(statement, "random") {
				s.Errorf("%.60s: %v", statement, err)
			}
			if got := s.pooledValue(observer, sessionState); got != want {
				s.Errorf("after %.60s, another client has %s, want %s", statement, got, want)
			}
		}
	}
}

func (s *scenario) checkPooledProtocol(p *cluster.Pooler) {
	client, other := s.pooled(p, " timezone=Asia/Tokyo"), s.pooled(p, "")
	conn := client.PgConn()
	s.pooledExec(client, "SET DateStyle = German; SET work_mem = '77MB'")
	s.pooledExec(other, "SELECT 1")
	const tracked = "SELECT current_setting('TimeZone') || ' ' || current_setting('DateStyle')"
	if got := s.pooledValue(client, tracked); got != "Asia/Tokyo German, DMY" {
		s.Errorf("a reset has changed the parameters that PgBouncer tracks: %s", got)
	}
	// Newer versions of PgBouncer accept this option.
	if c, err := p.Connect(s.ctx, p.DSN()+" options='-c search_path=mine'"); err == nil {
		for range 2 {
			s.pooledExec(c, "SET work_mem = '77MB'")
			mine, theirs := s.pooledValue(c, "SHOW search_path"), s.pooledValue(other, "SHOW search_path")
			if mine != "mine" || theirs == "mine" {
				s.Errorf("the client with the option has the search_path %s, and another has %s", mine, theirs)
			}
		}
		s.must(c.Close(s.ctx))
	}
	s.pooledExec(client, "BEGIN; SET LOCAL work_mem = '77MB'")
	if got := s.pooledValue(client, "SHOW work_mem"); got != "77MB" {
		s.Errorf("work_mem is %s within the transaction", got)
	}
	s.pooledExec(client, "COMMIT")

	// The unnamed statement in two round trips, as lib/pq uses it.
	_, err := conn.Prepare(s.ctx, "", "SELECT set_config('work_mem', '77MB', false)", nil)
	s.must(errors.Join(err, conn.ExecPrepared(s.ctx, "", nil, nil, nil).Read().Err))
	// A pipeline, and COPY in both directions.
	pipeline := conn.StartPipeline(s.ctx)
	for range 100 {
		pipeline.SendQueryParams("SET work_mem = '77MB'", nil, nil, nil, nil)
		s.must(pipeline.Sync())
	}
	s.must(pipeline.Close())
	copier := s.pooled(p, "").PgConn()
	_, err = copier.CopyFrom(s.ctx, strings.NewReader("6\n"), "COPY w FROM STDIN")
	s.must(err)
	// pgx ends a short COPY before the server has begun it. PgBouncer 1.26 then keeps the server connection for this
	// client, also without the relay.
	if strings.HasPrefix(s.show(p, "VERSION")[0]["version"], "PgBouncer 1.26") {
		s.must(copier.Close(s.ctx))
	}
	_, err = s.Cluster.Run(filepath.Join(s.Options.PostgresBin, "psql"), "-Xc", `\copy w FROM PROGRAM 'echo 7'`, p.DSN())
	s.must(err)
	_, err = conn.CopyTo(s.ctx, io.Discard, "COPY (SELECT repeat('x', 1000000)) TO STDOUT")
	s.must(err)
	if s.pooledValue(other, "SHOW work_mem") == "77MB" {
		s.Error("a setting has reached another client")
	}

	result := s.inBackground(client, "SELECT pg_sleep(600)")
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the cancellation", func(ctx context.Context) (bool, string) {
		err := conn.CancelRequest(ctx)
		return len(result) > 0, fmt.Sprint(err)
	}))
	if e, ok := errors.AsType[*pgconn.PgError](<-result); !ok || e.Code != "57014" {
		s.Errorf("got %v, want a canceled query", e)
	}
}

// checkMissingDatabase counts the logins that a client causes by naming a database. It needs no password for that.
func (s *scenario) checkMissingDatabase(p *cluster.Pooler) {
	primary := s.waitStable()
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second) // older versions of PgBouncer never respond
	defer cancel()
	_, err := p.Connect(ctx, p.DSN()+" dbname=missing sslmode=require")
	s.Logf("the client's error: %v", err)
	s.must(s.WaitFor(s.ctx, shortTimeout, "a login", func(context.Context) (bool, string) {
		log, err := os.ReadFile(filepath.Join(primary.StateDir(), "postgres.log"))
		logins := strings.Count(string(log), `database "missing" does not exist`)
		if logins > 2 {
			s.Errorf("one client has caused %d logins", logins)
		}
		return logins > 0, fmt.Sprint(err)
	}))
}

// checkSessionsPrivate reads the public routes after the application "report" has blocked a pause.
func (s *scenario) checkSessionsPrivate(leader *cluster.Member, pid string) {
	if why := leader.Why(s.ctx); !strings.Contains(why, pid) {
		s.Errorf("the refusal is missing from %s", why)
	}
	for _, path := range []string{
		"/pgha/why", "/pgha/status", "/pgha/operations", "/patroni", "/cluster", "/history", "/metrics", "/ui/",
	} {
		response, err := leader.HTTP(s.ctx, http.MethodGet, path, nil)
		s.must(err)
		if strings.Contains(response.Body, "user app") {
			s.Errorf("%s shows a session: %s", path, response.Body)
		}
	}
}

func TestPooler_DropAndRoleTrust(t *testing.T) {
	t.Parallel()
	s := newScenario(t, poolerOptions())
	s.must(s.StartPoolers(s.ctx))
	s.step("idle server connections do not prevent a drop", func(s *scenario) {
		clients := s.declarePooledRole()
		for _, client := range clients {
			s.pooledExec(client, "SELECT 1")
		}
		drop := s.applyArgs("{roles: [{name: shop, state: absent}], databases: [{name: shop, state: absent}]}", "--force")
		for _, client := range clients {
			s.ctlFailsWrapped("open sessions", drop[0], drop[1:]...)
			s.pooledExec(client, "SELECT 1")
			s.must(client.Close(s.ctx))
		}
		s.expectCtl(0, drop)
		if left := s.sql(s.waitStable(), "SELECT count(*) FROM pg_stat_activity WHERE usename IS NULL AND datid IS NOT NULL"+
			" AND backend_type = 'client backend' OR datname = 'shop'"); left != "0" {
			s.Errorf("%s sessions are left", left)
		}
	})
	s.step("a role that a user has created is not trusted", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, `BEGIN; ALTER ROLE pgha_pooler RENAME TO previous; CREATE ROLE pgha_pooler LOGIN PASSWORD 'mine';
			COMMENT ON ROLE pgha_pooler IS 'Created by pgha for connection poolers';
			GRANT CONNECT ON DATABASE postgres TO pgha_pooler; COMMIT`)
		s.waitProblem(primary, "is not trusted")
		host, port, _ := strings.Cut(s.Proxy.PrimaryAddress(), ":")
		squatter := s.pooled(s.Poolers[0], " user=pgha_pooler password=mine host="+host+" port="+port)
		if _, err := squatter.Exec(s.ctx, "ALTER ROLE pgha_pooler SET pgha.pooler = on"); err == nil {
			s.Error("the role can mark itself")
		}
		if s.pooledValue(squatter, "SELECT count(*)::text FROM pgha_pooler_lookup('app')") != "0" {
			s.Error("the role can read a verifier")
		}
		// Now it is like the role of an older version.
		s.sql(primary, "ALTER ROLE pgha_pooler PASSWORD '"+cluster.PoolerPassword+"'")
		s.sql(primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'previous'")
		s.must(s.Poolers[1].WaitReady(s.ctx))
	})
}
