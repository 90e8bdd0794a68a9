package revoke

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// heldConn withholds the last message of a SCRAM login, which is the client's third, until release is closed.
type heldConn struct {
	net.Conn
	writes        int
	held, release chan struct{}
}

func (c *heldConn) Write(b []byte) (int, error) {
	if c.writes++; c.writes == 3 {
		close(c.held)
		<-c.release
	}
	return c.Conn.Write(b)
}

func TestEndRole_LeavesNoUseOfTheOldPassword(t *testing.T) {
	pgtest.NeedSystem(t)
	ctx, hba := t.Context(), filepath.Join(pgtest.Dir(t), "hba.conf")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile(hba, []byte("local all postgres trust\nhost all postgres all trust\n"+
		"local all all scram-sha-256\nhost all,replication all all scram-sha-256\n"), 0o644))
	s := pgtest.Start(t, "hba_file="+hba, "authentication_timeout=600")
	s.SQL(t, "CREATE ROLE thief LOGIN REPLICATION PASSWORD 'old'")
	s.SQL(t, "CREATE ROLE app LOGIN PASSWORD 'old'")
	dsn := func(host, user string) string {
		return fmt.Sprintf("host=%s port=%d user=%s password=old dbname=postgres sslmode=disable application_name=pgha",
			host, s.Port, user)
	}
	open := func(host, user string) *pgx.Conn {
		conn, err := pgx.Connect(ctx, dsn(host, user))
		must(err)
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		return conn
	}
	// begin returns a function that completes the login and uses its session.
	begin := func(dsn string) func() error {
		config, err := pgx.ParseConfig(dsn)
		must(err)
		c, dial, result := &heldConn{held: make(chan struct{}), release: make(chan struct{})}, config.DialFunc, make(chan error, 1)
		config.DialFunc = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
			c.Conn, err = dial(ctx, network, address)
			return c, err
		}
		go func() {
			conn, err := pgx.ConnectConfig(ctx, config)
			if err == nil {
				err = conn.Ping(ctx)
				_ = conn.Close(ctx)
			}
			result <- err
		}()
		<-c.held
		return func() error { close(c.release); return <-result }
	}
	agent := open(s.SocketDir, "postgres")
	kept := []*pgx.Conn{agent, open(s.SocketDir, "postgres"), open(s.SocketDir, "app"), open("127.0.0.1", "app")}
	ended := []*pgx.Conn{open(s.SocketDir, "thief"), open("127.0.0.1", "thief"), open("127.0.0.1", "postgres")}
	control, pending := begin(dsn("127.0.0.1", "thief")), []func() error{
		begin(dsn("127.0.0.1", "thief")), begin(dsn(s.SocketDir, "thief")),
		begin(dsn("127.0.0.1", "thief") + " replication=true"),
	}

	s.SQL(t, "ALTER ROLE thief PASSWORD 'new'")
	if err := control(); err != nil {
		t.Fatalf("PostgreSQL itself refused a pending login: %v", err)
	}
	for _, role := range []string{"thief", "postgres"} {
		_, err := EndRoleSessions(ctx, agent, role)
		must(err)
	}
	for i, complete := range pending {
		if complete() == nil {
			t.Errorf("pending login %d succeeded with the old password", i)
		}
	}
	for i, conn := range ended {
		if conn.Ping(ctx) == nil {
			t.Errorf("session %d has survived", i)
		}
	}
	for _, conn := range kept {
		must(conn.Ping(ctx))
	}
}
