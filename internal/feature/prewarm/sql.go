package prewarm

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
)

// databases returns the databases that accept connections, the most active first.
func (p *prewarmer) databases(ctx context.Context) ([]string, error) {
	conn, err := p.open(ctx, "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, err := conn.Query(ctx, `SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate
		ORDER BY pg_stat_get_db_blocks_fetched(oid) DESC`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// open returns a session whose statements end with ctx on the server too, even if the cancellation does not reach it.
func (p *prewarmer) open(ctx context.Context, database string) (*pgx.Conn, error) {
	conn, err := p.Connect(ctx, database)
	deadline, limited := ctx.Deadline()
	if err != nil || !limited {
		return conn, err
	}
	limit := strconv.FormatInt(max(1, time.Until(deadline).Milliseconds()), 10)
	if _, err := conn.Exec(ctx, "SELECT set_config('statement_timeout', $1, false)", limit); err != nil {
		_ = conn.Close(ctx) // report the first error
		return nil, err
	}
	return conn, nil
}

// schemaOf returns the quoted schema of an extension, or "" if the database does not have it in a schema of a
// superuser. The owner of a schema can replace it, and the superuser's next query would then run that role's code.
func schemaOf(ctx context.Context, conn *pgx.Conn, extension string) (schema string, err error) {
	err = conn.QueryRow(ctx, `SELECT coalesce((SELECT quote_ident(nspname) FROM pg_extension e
		JOIN pg_namespace n ON n.oid = e.extnamespace JOIN pg_roles r ON r.oid = n.nspowner
		WHERE extname = $1 AND rolsuper), '')`, extension).Scan(&schema)
	return schema, err
}

// rangesQuery lists ranges of consecutive cached pages. A range ends at every 1,024th page, so that the most used parts
// of a large table can come first. A standby has no data for unlogged and temporary relations.
const rangesQuery = `
WITH pages AS (
	SELECT reltablespace, relfilenode, relforknumber AS fork, relblocknumber AS page, usagecount,
		relblocknumber - row_number() OVER (PARTITION BY reltablespace, relfilenode, relforknumber
			ORDER BY relblocknumber) AS run
	FROM %s.pg_buffercache
	WHERE reldatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) AND relforknumber <= 2
), ranges AS (
	SELECT pg_filenode_relation(reltablespace, relfilenode)::oid AS relation, fork, min(page) AS first,
		max(page) AS last, round(avg(usagecount)) AS usage
	FROM pages GROUP BY reltablespace, relfilenode, fork, run, page / 1024
)
SELECT relation, (ARRAY['main', 'fsm', 'vm'])[fork + 1], first, last
FROM ranges JOIN pg_class c ON c.oid = relation AND c.relpersistence = 'p'
ORDER BY usage DESC, relation, fork, first`

// cachedPages returns the pages of a database that are in shared buffers. ok is false if it lacks an extension.
func (p *prewarmer) cachedPages(ctx context.Context, database string) (batches []Batch, ok bool, err error) {
	conn, err := p.open(ctx, database)
	if err != nil {
		return nil, false, err
	}
	defer func() { _ = conn.Close(ctx) }()
	var schema string
	for _, extension := range []string{"pg_prewarm", "pg_buffercache"} {
		if schema, err = schemaOf(ctx, conn, extension); schema == "" {
			return nil, false, err
		}
	}
	rows, err := conn.Query(ctx, fmt.Sprintf(rangesQuery, schema))
	if err != nil {
		return nil, true, err
	}
	var relation uint32
	var fork string
	var first, last int64
	_, err = pgx.ForEachRow(rows, []any{&relation, &fork, &first, &last}, func() error {
		if n := len(batches); n == 0 || batches[n-1].pages >= batchPages || len(batches[n-1].First) >= batchRanges {
			batches = append(batches, Batch{Database: database})
		}
		b := &batches[len(batches)-1]
		b.Relations, b.Forks = append(b.Relations, relation), append(b.Forks, fork)
		b.First = append(b.First, first)
		b.Last = append(b.Last, last)
		b.pages = b.pages + last - first + 1
		return nil
	})
	return batches, true, err
}

// loadQuery skips the pages that the standby does not have, because it lags or the relation was dropped or truncated.
// The argument types match the extension's function exactly, so that a user's overload in its schema is never chosen.
const loadQuery = `
WITH ranges AS MATERIALIZED (
	SELECT relation::regclass, fork, first, last,
		pg_relation_size(relation::regclass, fork) / current_setting('block_size')::int8 AS size
	FROM unnest($1::oid[], $2::text[], $3::int8[], $4::int8[]) AS r(relation, fork, first, last)
)
SELECT coalesce(sum(%s.pg_prewarm(relation, 'buffer'::text, fork, first, least(last, size - 1))), 0)::int8
FROM ranges WHERE first < size`

// load returns the number of pages that it has read or found in shared buffers.
func (p *prewarmer) load(ctx context.Context, b Batch) (pages int64, err error) {
	conn, err := p.open(ctx, b.Database)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close(ctx) }()
	schema, err := schemaOf(ctx, conn, "pg_prewarm")
	if err != nil {
		return 0, err
	}
	if schema == "" {
		return 0, errNoExtensions
	}
	err = conn.QueryRow(ctx, fmt.Sprintf(loadQuery, schema), b.Relations, b.Forks, b.First, b.Last).Scan(&pages)
	return pages, err
}
