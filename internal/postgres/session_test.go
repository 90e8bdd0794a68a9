package postgres

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The test applies every parameter value that could disturb a session to a primary and a standby, and runs all of
// pgha's queries.
func TestSessions_IndependentOfServerSettings(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	all := pgtest.Settings(t, a.dsn(), "user", "superuser", "superuser-backend", "backend")
	all = slices.DeleteFunc(all, func(s pgtest.Setting) bool {
		// The first only affects debug builds. The second would lock out every role except superusers.
		return s.Name == "debug_discard_caches" || s.Name == "session_preload_libraries"
	})
	tried := 0
	for _, round := range pgtest.Rounds(all) {
		tried += len(round)
		for what, err := range pgtest.Culprits(round,
			func(some map[string]string) error { return queryWithSettings(a, b, some) }) {
			t.Errorf("%s: %v", what, err)
		}
	}
	t.Logf("%d values of %d settings", tried, len(all))

	talkative := map[string]string{
		"log_statement": "all", "log_duration": "on", "log_min_duration_statement": "0", "log_disconnections": "on",
		"log_parser_stats": "on", "debug_print_plan": "on",
	}
	if err := queryWithSettings(a, b, talkative); err != nil {
		t.Fatal(err)
	}
	before := b.pm.Log()
	if err := b.runAllQueries(t.Context()); err != nil || b.pm.Log() != before {
		t.Errorf("%v; the server's log has grown:\n%s", err, b.pm.Log())
	}
}

// queryWithSettings runs all queries on both servers with the given settings applied.
func queryWithSettings(a, b *node, some map[string]string) error {
	text, err := conf.RenderFile(nil, conf.Sorted(some))
	if err != nil {
		return err
	}
	for _, n := range []*node{a, b} {
		// Use postgresql.auto.conf, from which a running server applies the valid values and ignores the rest.
		if err := os.WriteFile(n.Data.Path("postgresql.auto.conf"), []byte(text), 0o600); err != nil {
			return err
		}
		n.pm.Reload()
	}
	for _, n := range []*node{a, b} {
		ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
		defer cancel()
		addrs, err := n.localAddresses()
		if err != nil {
			return err
		}
		network, addr := addrs[0].network()
		if err := Ping(ctx, network, addr); err != nil { // the postmaster responds once it has reloaded
			return err
		}
		if err := n.runAllQueries(ctx); err != nil {
			return fmt.Errorf("%s: %w", n.opt.Name, err)
		}
	}
	return nil
}

// runAllQueries opens each kind of session that pgha uses and runs its queries.
func (n *node) runAllQueries(ctx context.Context) error {
	n.obs.drop()
	o, err := n.Observe(ctx)
	if err != nil {
		return err
	}
	if o.StartTime.IsZero() || o.SystemID == 0 || o.Timeline == 0 || max(o.FlushLSN, o.ReplayLSN) == 0 {
		return fmt.Errorf("observed: %+v", o)
	}
	if _, err := n.SetSlots(ctx, slots([]string{"x"})); err != nil {
		return err
	}
	if _, err := n.SetSlots(ctx, slots(nil, "x")); err != nil {
		return err
	}
	if o.Role == election.RoleStandby {
		return nil
	}
	if _, err := n.IdentifySource(ctx, n.source()); err != nil {
		return err
	}
	remote := &sourceConn{s: n.Server, src: n.source()}
	defer remote.close(ctx)
	remote.src.Slot = "own"
	remote.reserveSlot(ctx)
	remote.reserveSlot(ctx)
	if done, err := n.SetSlots(ctx, slots(nil, "own")); err != nil || !slices.Equal(done.Dropped, []string{"own"}) {
		return fmt.Errorf("slot created by a standby: %+v, %w", done, err)
	}
	conn, err := n.connectSource(ctx, n.source())
	if err != nil {
		return err
	}
	closeConn(conn)
	c, err := startCanary(ctx, n.Server)
	if err != nil {
		return err
	}
	probe, err := n.adminConnect(ctx, n.opt.Database)
	if err != nil {
		return err
	}
	defer closeConn(probe)
	c.stop(probe)
	return c.failed()
}

// Some operators drop the postgres database, to which the agent is connected.
func TestObserve_SurvivesDroppedMaintenanceDatabase(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE DATABASE app")
	if _, err := a.Observe(t.Context()); err != nil {
		t.Fatal(err)
	}
	app := strings.Replace(a.dsn(), "dbname=postgres", "dbname=app", 1)
	for _, q := range []string{"DROP DATABASE postgres WITH (FORCE)", "SELECT 1", "CREATE DATABASE another"} {
		if _, err := pgtest.Query(t.Context(), app, q); err != nil {
			t.Fatalf("%s: %v", q, err) // CREATE DATABASE would fail if the agent stayed in template1
		}
		if _, err := a.Observe(t.Context()); err != nil {
			t.Errorf("after %s: %v", q, err)
		}
	}
	if db, _ := a.rewindLogin(t.Context(), a.source()); db != "app" {
		t.Errorf("pg_rewind would connect to %q", db)
	}
}
