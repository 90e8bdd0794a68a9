package drill

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// writeInterval is the pause after each attempt, and therefore the resolution of the outage.
	writeInterval = 10 * time.Millisecond
	// steadyWrites is the number of writes that must be acknowledged before the fault, and again after it.
	steadyWrites = 50
	// statementTimeout limits one statement with its connection attempt. It exceeds the time for which a proxy or a
	// paused pooler holds a client.
	statementTimeout = 35 * time.Second
)

// writer is one client that reconnects after each error. Its session may belong to a pooler, so it keeps no session
// state, and qualifies every name instead of setting search_path.
type writer struct {
	config *pgx.ConnConfig
	conn   *pgx.Conn
	table  string // quoted, with its schema
	lastID int64
	log    writeLog
}

func newWriter(config *pgx.ConnConfig) *writer {
	config.DefaultQueryExecMode = pgx.QueryExecModeExec // no named statements
	config.RuntimeParams["application_name"] = cmp.Or(config.RuntimeParams["application_name"], "pghactl drill")
	return &writer{config: config}
}

func (w *writer) disconnect(ctx context.Context) {
	if w.conn != nil {
		_ = w.conn.Close(ctx) // the socket is closed in any case
		w.conn = nil
	}
}

// use connects if necessary and calls f. After an error there is no connection.
func (w *writer) use(ctx context.Context, f func(context.Context, *pgx.Conn) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, statementTimeout)
	defer cancel()
	if w.conn == nil {
		if w.conn, err = postgres.Open(ctx, w.config); err != nil {
			return err
		}
	}
	if err = f(ctx, w.conn); err != nil {
		w.disconnect(ctx)
	}
	return err
}

func (w *writer) exec(ctx context.Context, sql string) error {
	return w.use(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql)
		return err
	})
}

func (w *writer) scan(ctx context.Context, value any, sql string, args ...any) error {
	return w.use(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, sql, args...).Scan(value)
	})
}

// startTime identifies one run of one server. It is in binary form, so that it does not depend on DateStyle.
const startTime = "pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time())"

// scanStart runs a statement that returns startTime.
func (w *writer) scanStart(ctx context.Context, sql string) (time.Time, error) {
	var raw []byte
	if err := w.scan(ctx, &raw, sql); err != nil {
		return time.Time{}, err
	}
	var start pgtype.Timestamptz
	err := pgtype.NewMap().Scan(pgtype.TimestamptzOID, pgtype.BinaryFormatCode, raw, &start)
	return start.Time, err
}

func (w *writer) serverStart(ctx context.Context) (time.Time, error) {
	return w.scanStart(ctx, "SELECT "+startTime)
}

// exposedQuery reports whether the session is a superuser's, and the current schema belongs to an ordinary role.
const exposedQuery = `SELECT pg_catalog.current_setting('is_superuser')::pg_catalog.bool AND NOT r.rolsuper
FROM pg_catalog.pg_namespace n, pg_catalog.pg_database d, pg_catalog.pg_roles r
WHERE n.nspname OPERATOR(pg_catalog.=) pg_catalog.current_schema()
  AND d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()
  AND r.oid OPERATOR(pg_catalog.=) CASE
    WHEN n.nspowner OPERATOR(pg_catalog.=) 'pg_database_owner'::pg_catalog.regrole::pg_catalog.oid THEN d.datdba
    ELSE n.nspowner END`

// createTable creates a table with a new name in the role's current schema.
func (w *writer) createTable(ctx context.Context) error {
	var schema *string
	err := w.scan(ctx, &schema, "SELECT pg_catalog.current_schema()")
	if err == nil && schema == nil {
		err = errors.New("search_path has no usable schema")
	}
	if err == nil {
		var exposed bool
		if err = w.scan(ctx, &exposed, exposedQuery); exposed {
			return errhint.With(
				fmt.Errorf("drill refused: an ordinary role owns schema %q, and could replace the table to "+
					"run its code as the superuser; nothing was changed", *schema), "run the drill as an ordinary role",
			)
		}
	}
	if err == nil {
		w.table = pgx.Identifier{*schema, "pgha_drill_" + strings.ToLower(rand.Text()[:8])}.Sanitize()
		err = w.exec(ctx, "CREATE TABLE "+w.table+" (id pg_catalog.int8 NOT NULL)")
	}
	if err != nil {
		return errhint.With(fmt.Errorf("could not create the drill's table: %w", err),
			"use a role that may create a table in the first schema of its search_path")
	}
	return nil
}

// checkUnpublished returns an error if a publication includes the table, because a subscriber stops at the first row
// of a table that it lacks.
func (w *writer) checkUnpublished(ctx context.Context) error {
	var publication string
	err := w.scan(ctx, &publication, `SELECT pubname FROM pg_catalog.pg_publication_tables
		WHERE pg_catalog.format('"%s"."%s"', pg_catalog.replace(schemaname, '"', '""'), tablename) OPERATOR(pg_catalog.=) $1`,
		w.table)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("could not check the publications: %w", err)
	}
	return errhint.With(fmt.Errorf("drill refused: publication %s would send the drill's rows to subscribers that "+
		"lack its table; nothing was changed", publication), "use another database")
}

// dropTable runs even if ctx has ended. It retries, because the drill may have been interrupted during the outage.
func (w *writer) dropTable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	for {
		err := w.exec(ctx, "DROP TABLE IF EXISTS "+w.table)
		if err == nil || !wait.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

func (w *writer) presentRows(ctx context.Context) (map[int64]bool, error) {
	present := map[int64]bool{}
	err := w.use(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		var id int64
		rows, _ := conn.Query(ctx, "SELECT id FROM "+w.table) // ForEachRow returns the error
		_, err := pgx.ForEachRow(rows, []any{&id}, func() error {
			present[id] = true
			return nil
		})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the drill's rows: %w", err)
	}
	return present, nil
}

// write inserts one row, records the outcome, and returns the start time of the server that acknowledged it.
func (w *writer) write(ctx context.Context) (time.Time, error) {
	w.lastID++
	connecting := w.conn == nil
	server, err := w.scanStart(ctx,
		fmt.Sprintf("INSERT INTO %s VALUES (%d) RETURNING %s", w.table, w.lastID, startTime))
	if err != nil {
		w.log.fail(err, connecting)
	} else {
		w.log.acks = append(w.log.acks, ack{w.lastID, time.Now()})
	}
	_ = wait.For(ctx, writeInterval) // the caller checks ctx
	return server, err
}

// writeAround writes before, during and after inject. It ends when inject has returned and a server that was not
// started at the time before has acknowledged enough writes, which proves that the fault has happened.
func (w *writer) writeAround(
	ctx context.Context, before time.Time, timeout time.Duration, inject func(context.Context) error,
) error {
	for range steadyWrites {
		if _, err := w.write(ctx); err != nil {
			return fmt.Errorf("could not write before the fault, which was not injected: %w", err)
		}
	}
	var injecting sync.WaitGroup
	defer injecting.Wait() // inject reverts a lasting fault when its context ends
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	injected := make(chan error, 1)
	w.log.fault = time.Now()
	injecting.Go(func() { injected <- inject(limited) })

	last := errors.New("the old server still accepts writes")
	for after := 0; after < steadyWrites || injected != nil; {
		server, err := w.write(limited)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("drill interrupted: %w", ctx.Err())
		case limited.Err() != nil:
			return errhint.With(
				fmt.Errorf("drill failed: writes did not resume on a new or restarted primary within %s: %w",
					timeout, last), "check the cluster now: pghactl list",
			)
		case err != nil:
			last = err
		case !server.Equal(before):
			after++
		}
		select {
		case err := <-injected:
			if err != nil {
				return err
			}
			injected = nil
		default:
		}
	}
	return nil
}
