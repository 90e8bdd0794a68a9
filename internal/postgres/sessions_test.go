package postgres

import (
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestSessionProbe_ClassifiesFailures(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	probe := NewSessionProbe(a.Server)
	admin, err := a.conns.adminConnect(t.Context(), a.opt.Database)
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
			if c, err := a.conns.adminConnect(t.Context(), a.opt.Database); err == nil {
				clients = append(clients, c)
			}
			return false, fmt.Sprint(len(clients), got, err)
		})
	}
}

// PostgreSQL ships no extension that rejects logins by their address, so a listener sends the error of one.
func TestSessionProbe_InternalErrorOnlyOverTCP(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	pm, err := a.Data.ReadPIDFile()
	a.must(err)
	const host = "127.0.0.2"
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", net.JoinHostPort(host, pm.Port))
	a.must(err)
	defer func() { _ = listener.Close() }()
	var rejected atomic.Int64
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			backend := pgproto3.NewBackend(conn, conn)
			switch m, _ := backend.ReceiveStartupMessage(); m.(type) {
			case *pgproto3.SSLRequest:
				_, _ = conn.Write([]byte{'N'})
			case *pgproto3.StartupMessage:
				rejected.Add(1)
				backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "XX000", Message: "login not allowed"})
				_ = backend.Flush()
			}
			_ = conn.Close()
		}
	}()
	text, err := os.ReadFile(a.Data.Path("postmaster.pid"))
	a.must(err)
	redirected := strings.Replace(string(text), "\n"+pm.Host+"\n", "\n"+host+"\n", 1)
	a.must(os.WriteFile(a.Data.Path("postmaster.pid"), []byte(redirected), 0o600))

	if got, err := NewSessionProbe(a.Server).Try(t.Context()); got != SessionOpened || rejected.Load() == 0 {
		t.Errorf("Try = %v, %v after %d rejections; want SessionOpened after at least one", got, err, rejected.Load())
	}
}
