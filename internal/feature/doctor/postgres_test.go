package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestCollect_LimitsOnlyTimeWithoutProgress(t *testing.T) {
	s := pgtest.Start(t)
	const databases, timeout = 6, 5 * time.Second
	for i := 1; i < databases; i++ {
		s.SQL(t, fmt.Sprint("CREATE DATABASE d", i))
	}
	for hung, want := range map[string]string{"none": "", "d2": "timed out after 1 of 6 databases"} {
		c := &Collector{
			Tuning: func() (int64, bool) { return 0, false },
			Connect: func(ctx context.Context, database string) (*pgx.Conn, error) {
				switch database {
				case "":
					database = "postgres"
				case hung:
					<-ctx.Done()
				default:
					wait.Sleep(ctx, timeout/databases) // together they exceed the timeout
				}
				return pgx.Connect(ctx, s.DSN()+" client_encoding=UTF8 dbname="+database)
			},
		}
		if f := c.Collect(t.Context(), timeout); f.Postgres == nil || f.Errors["PostgreSQL"] != want {
			t.Errorf("hung database %s: got %q, want %q", hung, f.Errors["PostgreSQL"], want)
		}
	}
}

func TestCollect_FindsObjectsInEveryDatabase(t *testing.T) {
	s := pgtest.Start(t)
	connect := func(ctx context.Context, database string) (*pgx.Conn, error) {
		return pgx.Connect(ctx, s.DSN()+" client_encoding=UTF8 dbname="+cmp.Or(database, "postgres"))
	}
	s.SQL(t, "CREATE DATABASE second ENCODING UTF8 LOCALE 'C' TEMPLATE template0")
	s.SQL(t, "UPDATE pg_proc SET probin = 'built-in' WHERE proname = 'dsnowball_init'")
	conn, err := connect(t.Context(), "second")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), `CREATE EXTENSION citext;
		UPDATE pg_extension SET extname = 'uninstalled' WHERE extname = 'citext';
		UPDATE pg_proc SET probin = 'gone' WHERE probin = '$libdir/citext';
		CREATE COLLATION own (locale = 'C');
		UPDATE pg_collation SET collversion = 'old' WHERE collname = 'own';
		CREATE VIEW v AS SELECT NULL::text COLLATE own AS a`); err != nil {
		t.Fatal(err)
	}
	c := &Collector{Tuning: func() (int64, bool) { return 0, false }, Connect: connect}
	store, err := c.checkPostgres(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var f Facts
	store(&f)
	got := fmt.Sprint(f.Postgres.MissingExtensions, f.Postgres.MissingLibraries)
	if want := "[uninstalled (database second)] [built-in (database postgres) gone (database second)]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if want := (Collation{Database: "second", Name: "own", Recorded: "old"}); !slices.Contains(f.Postgres.Collations, want) {
		t.Errorf("got %v, want %v among them", f.Postgres.Collations, want)
	}
}
