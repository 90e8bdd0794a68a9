package doctor

import (
	"context"
	"fmt"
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
