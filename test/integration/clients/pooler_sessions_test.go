//go:build integration

package clients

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
	"github.com/pgha/pgha/test/integration/harness"
)

// Each pool has one server connection, so every client gets the session that the previous one has used.
func TestPooler_ClientsShareSessions(t *testing.T) {
	t.Parallel()
	s := harness.New(t, harness.PoolerOptions())
	writes, reads := s.Poolers[0], s.Poolers[1]
	s.Must(writes.Start(s.Proxy.PrimaryAddress(), "--set", "default_pool_size=1"))
	s.Must(s.CreateAppUser(s.Ctx))
	s.SQL(s.WaitStable(), "CREATE ROLE tenant ROLE "+cluster.AppUser)
	s.Must(writes.WaitReady(s.Ctx))
	s.Must(reads.Start(s.Proxy.ReplicaAddress(), "--set", "default_pool_size=1", "--replicas"))
	s.Must(reads.WaitReady(s.Ctx))
	s.Step("session state", func(s *harness.Scenario) {
		checkStateRemoved(s, writes, true)
		checkStateRemoved(s, reads, false)
	})
	s.Step("prepared statements", func(s *harness.Scenario) { checkStatementsApart(s, writes) })
	s.Step("a revoked login", func(s *harness.Scenario) { checkRevokedLogin(s, writes) })
	s.Step("tracked parameters", func(s *harness.Scenario) { checkTrackedParameters(s, writes) })
	s.Step("cancel requests", func(s *harness.Scenario) {
		checkCanceled(s, s.Pooled(writes, ""))
		checkCanceled(s, s.Pooled(reads, ""))
		// With the fewest connections, the other standby would get each request.
		for _, standby := range s.Others(s.WaitStable()) {
			checkCanceled(s, s.ProxySession(s.Proxy.ReplicaAddress(), standby))
		}
	})
}

func checkTrackedParameters(s *harness.Scenario, p *cluster.Pooler) {
	client, other := s.Pooled(p, " timezone=Asia/Tokyo"), s.Pooled(p, "")
	s.PooledExec(client, "SET DateStyle = German")
	const tracked, want = "SELECT current_setting('TimeZone') || ' ' || current_setting('DateStyle')", "Asia/Tokyo German, DMY"
	if theirs, mine := s.PooledValue(other, tracked), s.PooledValue(client, tracked); mine != want || theirs == want {
		s.Errorf("the client has %s, and another has %s", mine, theirs)
	}
	// A PgBouncer that does not track search_path must refuse this option instead of ignoring it.
	c, err := p.Connect(s.Ctx, p.DSN()+" options='-c search_path=mine'")
	if err != nil {
		s.Logf("%s: %v", show(s, p, "VERSION")[0]["version"], err)
		return
	}
	defer c.Close(s.Ctx)
	path := "mine"
	if s.SQL(s.WaitStable(), "SHOW server_version_num") >= "18" { // it reports the changes
		path = "changed"
		s.PooledExec(c, "SET search_path = changed")
	}
	for range 2 { // PgBouncer does not set a value that it has already set
		if mine := s.PooledValue(c, "SHOW search_path"); mine != path {
			s.Errorf("the client has the search_path %s, want %s", mine, path)
		}
	}
	if s.PooledValue(other, "SHOW search_path") == path {
		s.Errorf("another client has the search_path %s", path)
	}
}

// checkCanceled sends one cancel request, without encryption as psql does.
func checkCanceled(s *harness.Scenario, client *pgx.Conn) {
	s.Helper()
	conn := client.PgConn()
	statement := fmt.Sprintf("SELECT pg_sleep(600), %d", conn.PID())
	result := s.InBackground(client, statement)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the query", func(context.Context) (bool, string) {
		return slices.ContainsFunc(s.Members, func(m *cluster.Member) bool {
			return s.SQL(m, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query = '"+statement+"'") == "1"
		}), ""
	}))
	request, err := (&pgproto3.CancelRequest{ProcessID: conn.PID(), SecretKey: conn.SecretKey()}).Encode(nil)
	s.Must(err)
	canceler, err := s.Dial(s.Ctx, "tcp", conn.Conn().RemoteAddr().String())
	s.Must(err)
	defer canceler.Close()
	_, err = canceler.Write(request)
	s.Must(err)
	if e, ok := errors.AsType[*pgconn.PgError](s.AwaitResult(result)); !ok || e.Code != "57014" {
		s.Errorf("got %v, want a canceled query", e)
	}
}

// Each tenant has its own role and database, so that no limit of PgBouncer applies to their sum.
func TestPooler_TenantsLeaveConnectionsFree(t *testing.T) {
	t.Parallel()
	const tenants, limit = 20, 8
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, MemberPoolers: true, PoolerConnections: limit})
	primary := s.WaitStable()
	s.Must(errors.Join(s.Members[0].StartPooler(), s.Members[1].StartPooler(), s.CreateAppUser(s.Ctx)))
	for i := range tenants {
		s.SQL(primary, fmt.Sprintf("CREATE ROLE t%d LOGIN PASSWORD 'tenant'", i))
		s.SQL(primary, fmt.Sprintf("CREATE DATABASE t%d OWNER t%[1]d", i))
	}
	poolers := s.Poolers[:2]
	tenant := func(p *cluster.Pooler, i int) string {
		return p.DSN() + fmt.Sprintf(" user=t%d dbname=t%[1]d password=tenant", i)
	}
	for _, p := range poolers {
		s.Must(p.WaitReady(s.Ctx))
	}
	for i := range tenants {
		s.WaitLogin(poolers[0], tenant(poolers[0], i))
	}

	// Each client works until all have been served, so pools that keep their connections would starve the others.
	ctx, cancel := context.WithTimeout(s.Ctx, harness.RecoveryTimeout)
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
		count, err := strconv.Atoi(s.SQL(primary, `SELECT count(*) FROM pg_stat_activity, pg_sleep(0.05)
			WHERE usename ~ '^t[0-9]' AND wait_event = 'PgSleep'`))
		s.Must(err)
		most = max(most, count)
	}
	s.Must(clients.Wait())
	if most > limit*len(poolers) || most == 0 {
		s.Errorf("the poolers had up to %d sessions, want at most %d", most, limit*len(poolers))
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the configured settings", func(context.Context) (bool, string) {
		config := fmt.Sprint(show(s, poolers[0], "CONFIG"))
		return strings.Contains(config, "key:server_lifetime value:3600"), config
	}))
}

// checkSessionsPrivate reads the public routes after the application "report" has blocked a pause.
func checkSessionsPrivate(s *harness.Scenario, leader *cluster.Member, pid string) {
	if why := leader.Why(s.Ctx); !strings.Contains(why, pid) {
		s.Errorf("the refusal is missing from %s", why)
	}
	for _, path := range []string{
		"/pgha/why", "/pgha/status", "/pgha/operations", "/patroni", "/cluster", "/history", "/metrics", "/ui/",
	} {
		response, err := leader.HTTP(s.Ctx, http.MethodGet, path, nil)
		s.Must(err)
		if strings.Contains(response.Body, "user app") {
			s.Errorf("%s shows a session: %s", path, response.Body)
		}
	}
}

func TestPooler_DropAndRoleTrust(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, harness.PoolerOptions())
	s.Must(s.StartPoolers(s.Ctx))
	s.Step("idle server connections do not prevent a drop", func(s *harness.Scenario) {
		clients := s.DeclarePooledRole()
		for _, client := range clients {
			s.PooledExec(client, "SELECT 1")
		}
		drop := s.ApplyArgs("{roles: [{name: shop, state: absent}], databases: [{name: shop, state: absent}]}", "--force")
		for _, client := range clients {
			ctlFailsWrapped(s, "open sessions", drop[0], drop[1:]...)
			s.PooledExec(client, "SELECT 1")
			s.Must(client.Close(s.Ctx))
		}
		s.ExpectCtl(0, drop)
		if left := s.SQL(s.WaitStable(), "SELECT count(*) FROM pg_stat_activity WHERE usename IS NULL AND datid IS NOT NULL"+
			" AND backend_type = 'client backend' OR datname = 'shop'"); left != "0" {
			s.Errorf("%s sessions are left", left)
		}
	})
	s.Step("a role that a user has created is not trusted", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, `BEGIN; ALTER ROLE pgha_pooler RENAME TO previous; CREATE ROLE pgha_pooler LOGIN PASSWORD 'mine';
			COMMENT ON ROLE pgha_pooler IS 'Created by pgha for connection poolers';
			GRANT CONNECT ON DATABASE postgres TO pgha_pooler; COMMIT`)
		s.WaitProblem(primary, "is not trusted")
		host, port, _ := strings.Cut(s.Proxy.PrimaryAddress(), ":")
		squatter := s.Pooled(s.Poolers[0], " user=pgha_pooler password=mine host="+host+" port="+port)
		if _, err := squatter.Exec(s.Ctx, "ALTER ROLE pgha_pooler SET pgha.pooler = on"); err == nil {
			s.Error("the role can mark itself")
		}
		if s.PooledValue(squatter, "SELECT count(*)::text FROM pgha_pooler_lookup('app')") != "0" {
			s.Error("the role can read a verifier")
		}
		// Now it is like the role of an older version.
		s.SQL(primary, "ALTER ROLE pgha_pooler PASSWORD '"+cluster.PoolerPassword+"'")
		s.SQL(primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'previous'")
		s.Must(s.Poolers[1].WaitReady(s.Ctx))
	})
}
