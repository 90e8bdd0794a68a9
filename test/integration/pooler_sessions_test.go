//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/test/cluster"
)

// Each pool has one server connection, so every client gets the session that the previous one has used.
func TestPooler_ClientsShareSessions(t *testing.T) {
	t.Parallel()
	s := newScenario(t, poolerOptions())
	writes, reads := s.Poolers[0], s.Poolers[1]
	s.must(writes.Start(s.Proxy.PrimaryAddress(), "--set", "default_pool_size=1"))
	s.must(s.CreateAppUser(s.ctx))
	s.sql(s.waitStable(), "CREATE ROLE tenant ROLE "+cluster.AppUser)
	s.must(writes.WaitReady(s.ctx))
	s.must(reads.Start(s.Proxy.ReplicaAddress(), "--set", "default_pool_size=1", "--replicas"))
	s.must(reads.WaitReady(s.ctx))
	s.step("session state", func(s *scenario) {
		s.checkStateRemoved(writes, true)
		s.checkStateRemoved(reads, false)
	})
	s.step("prepared statements", func(s *scenario) { s.checkStatementsApart(writes) })
	s.step("a revoked login", func(s *scenario) { s.checkRevokedLogin(writes) })
	s.step("tracked parameters", func(s *scenario) { s.checkTrackedParameters(writes) })
	s.step("cancel requests", func(s *scenario) {
		s.checkCanceled(s.pooled(writes, ""))
		s.checkCanceled(s.pooled(reads, ""))
		// With the fewest connections, the other standby would get each request.
		for _, standby := range s.Others(s.waitStable()) {
			s.checkCanceled(s.proxySession(s.Proxy.ReplicaAddress(), standby))
		}
	})
}

func (s *scenario) pooledValue(conn *pgx.Conn, query string) (value string) {
	s.Helper()
	s.must(conn.QueryRow(s.ctx, query).Scan(&value))
	return value
}

func (s *scenario) checkTrackedParameters(p *cluster.Pooler) {
	client, other := s.pooled(p, " timezone=Asia/Tokyo"), s.pooled(p, "")
	s.pooledExec(client, "SET DateStyle = German")
	const tracked, want = "SELECT current_setting('TimeZone') || ' ' || current_setting('DateStyle')", "Asia/Tokyo German, DMY"
	if theirs, mine := s.pooledValue(other, tracked), s.pooledValue(client, tracked); mine != want || theirs == want {
		s.Errorf("the client has %s, and another has %s", mine, theirs)
	}
	// A PgBouncer that does not track search_path must refuse this option instead of ignoring it.
	c, err := p.Connect(s.ctx, p.DSN()+" options='-c search_path=mine'")
	if err != nil {
		s.Logf("%s: %v", s.show(p, "VERSION")[0]["version"], err)
		return
	}
	defer c.Close(s.ctx)
	path := "mine"
	if s.sql(s.waitStable(), "SHOW server_version_num") >= "18" { // it reports the changes
		path = "changed"
		s.pooledExec(c, "SET search_path = changed")
	}
	for range 2 { // PgBouncer does not set a value that it has already set
		if mine := s.pooledValue(c, "SHOW search_path"); mine != path {
			s.Errorf("the client has the search_path %s, want %s", mine, path)
		}
	}
	if s.pooledValue(other, "SHOW search_path") == path {
		s.Errorf("another client has the search_path %s", path)
	}
}

// checkCanceled sends one cancel request, without encryption as psql does.
func (s *scenario) checkCanceled(client *pgx.Conn) {
	s.Helper()
	conn := client.PgConn()
	statement := fmt.Sprintf("SELECT pg_sleep(600), %d", conn.PID())
	result := s.inBackground(client, statement)
	s.must(s.WaitFor(s.ctx, shortTimeout, "the query", func(context.Context) (bool, string) {
		return slices.ContainsFunc(s.Members, func(m *cluster.Member) bool {
			return s.sql(m, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query = '"+statement+"'") == "1"
		}), ""
	}))
	request, err := (&pgproto3.CancelRequest{ProcessID: conn.PID(), SecretKey: conn.SecretKey()}).Encode(nil)
	s.must(err)
	canceler, err := s.Dial(s.ctx, "tcp", conn.Conn().RemoteAddr().String())
	s.must(err)
	defer canceler.Close()
	_, err = canceler.Write(request)
	s.must(err)
	if e, ok := errors.AsType[*pgconn.PgError](s.awaitResult(result)); !ok || e.Code != "57014" {
		s.Errorf("got %v, want a canceled query", e)
	}
}

// Each tenant has its own role and database, so that no limit of PgBouncer applies to their sum.
func TestPooler_TenantsLeaveConnectionsFree(t *testing.T) {
	t.Parallel()
	const tenants, limit = 20, 8
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, MemberPoolers: true, PoolerConnections: limit})
	primary := s.waitStable()
	s.must(errors.Join(s.Members[0].StartPooler(), s.Members[1].StartPooler(), s.CreateAppUser(s.ctx)))
	for i := range tenants {
		s.sql(primary, fmt.Sprintf("CREATE ROLE t%d LOGIN PASSWORD 'tenant'", i))
		s.sql(primary, fmt.Sprintf("CREATE DATABASE t%d OWNER t%[1]d", i))
	}
	poolers := s.Poolers[:2]
	tenant := func(p *cluster.Pooler, i int) string {
		return p.DSN() + fmt.Sprintf(" user=t%d dbname=t%[1]d password=tenant", i)
	}
	for _, p := range poolers {
		s.must(p.WaitReady(s.ctx))
	}
	for i := range tenants {
		s.waitLogin(poolers[0], tenant(poolers[0], i))
	}

	// Each client works until all have been served, so pools that keep their connections would starve the others.
	ctx, cancel := context.WithTimeout(s.ctx, recoveryTimeout)
	defer cancel()
	var unserved atomic.Int64
	unserved.Store(int64(tenants * len(poolers)))
	var clients errgroup.Group
	for _, p := range poolers {
		for i := range tenants {
			clients.Go(func() error {
				conn, err := p.Connect(ctx, tenant(p, i))
				if err != nil {
					return err
				}
				defer conn.Close(ctx)
				for served := 1; err == nil && unserved.Load() > 0; served++ {
					if _, err = conn.Exec(ctx, "SELECT pg_sleep(0.05)"); served == 2 {
						unserved.Add(-1)
					}
				}
				return err
			})
		}
	}
	most := 0
	for unserved.Load() > 0 && ctx.Err() == nil {
		// A process that has lost its connection takes a moment to exit, so only running queries are counted.
		count, err := strconv.Atoi(s.sql(primary, `SELECT count(*) FROM pg_stat_activity, pg_sleep(0.05)
			WHERE usename ~ '^t[0-9]' AND wait_event = 'PgSleep'`))
		s.must(err)
		most = max(most, count)
	}
	s.must(clients.Wait())
	if most > limit*len(poolers) || most == 0 {
		s.Errorf("the poolers had up to %d sessions, want at most %d", most, limit*len(poolers))
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "the configured settings", func(context.Context) (bool, string) {
		config := fmt.Sprint(s.show(poolers[0], "CONFIG"))
		return strings.Contains(config, "key:server_lifetime value:3600"), config
	}))
}

// waitLogin waits until the leader has made logins to a new database possible.
func (s *scenario) waitLogin(p *cluster.Pooler, dsn string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a login through the pooler", func(ctx context.Context) (bool, string) {
		conn, err := p.Connect(ctx, dsn)
		if err == nil {
			err = conn.Close(ctx)
		}
		return err == nil, fmt.Sprint(err)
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
