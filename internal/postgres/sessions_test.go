package postgres

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestSessionProbe_ClassifiesFailures(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	probe := NewSessionProbe(a.Server)
	admin, err := a.adminConnect(t.Context(), a.opt.Database)
	a.must(err)
	defer closeConn(admin)
	run := func(statements ...string) {
		for _, sql := range statements {
			_, err := admin.Exec(t.Context(), sql)
			a.must(err)
		}
	}
	expect := func(what string, want SessionResult, text string) {
		t.Helper()
		pgtest.Wait(t, what, func() (bool, string) {
			got, err := probe.Try(t.Context())
			return got == want && strings.Contains(errorText(err), text), fmt.Sprint(got, err)
		})
	}
	const reload = "SELECT pg_reload_conf()"
	expect("a healthy server", SessionOpened, "")

	run("ALTER SYSTEM SET session_preload_libraries = missing", reload)
	expect("a missing library for all sessions", SessionMisconfigured, `"missing"`)
	run("ALTER SYSTEM RESET session_preload_libraries", reload, "ALTER ROLE CURRENT_USER SET session_preload_libraries = missing")
	expect("a missing library for the agent's role", SessionOpened, "")
	run("ALTER ROLE CURRENT_USER RESET ALL", "ALTER ROLE CURRENT_USER NOLOGIN")
	expect("a rejected login", SessionLoginRejected, "not permitted to log in")
	run("ALTER ROLE CURRENT_USER LOGIN PASSWORD 'changed'")
	expect("a changed password", SessionLoginRejected, "password authentication failed")
	run("ALTER ROLE CURRENT_USER PASSWORD $$" + a.now.Load().Superuser.Password + "$$")

	var oid string
	a.must(admin.QueryRow(t.Context(), "SELECT oid::text FROM pg_database WHERE datname = current_database()").Scan(&oid))
	for file, want := range map[string]SessionResult{
		a.Data.Path("base", oid, "pg_filenode.map"): SessionFailed, // other databases still work
		a.Data.Path("global", "pg_filenode.map"):    SessionServerFault,
	} {
		a.must(os.Rename(file, file+".moved"))
		expect("the loss of "+file, want, "pg_filenode.map")
		a.must(os.Rename(file+".moved", file))
	}

	var clients []*pgx.Conn
	defer func() {
		for _, c := range clients {
			closeConn(c)
		}
	}()
	for _, want := range []string{"that are not reserved are in use", "too many clients"} {
		pgtest.Wait(t, want, func() (bool, string) {
			got, err := probe.Try(t.Context())
			if got == SessionNoConnections && strings.Contains(errorText(err), want) {
				return true, ""
			}
			if c, err := a.adminConnect(t.Context(), a.opt.Database); err == nil {
				clients = append(clients, c)
			}
			return false, fmt.Sprint(len(clients), got, err)
		})
	}
}
