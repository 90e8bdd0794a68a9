package plannedstop

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// prewarmPath is the route that loads a Batch into the shared buffers of a member.
const prewarmPath = "/pgha/prewarm"

const (
	// prewarmTimeout exceeds the maximum of pgha.prewarm, because a hook that times out refuses the switchover.
	prewarmTimeout = 2 * time.Minute
	// batchTimeout limits one request on the candidate, where a long statement could delay replay.
	batchTimeout = 30 * time.Second
	// A batch has at most batchPages pages, or batchRanges ranges. The latter keeps the body far below 1 MiB.
	batchPages  = 32768
	batchRanges = 8192
)

// Batch is the body of a request. The slices have one element for each range of consecutive pages.
type Batch struct {
	Database  string   `json:"database"`
	Relations []uint32 `json:"relations"` // OIDs, which are the same on all members
	Forks     []string `json:"forks"`
	First     []int64  `json:"first"`
	Last      []int64  `json:"last"`

	pages int64
}

// Result is the response to a Batch.
type Result struct {
	Pages int64 `json:"pages"`
}

// prewarmer loads the pages in the primary's shared buffers into those of a switchover's candidate, while the primary
// still serves clients (pgha.prewarm). The leader lists the pages with pg_buffercache, and the candidate's agent reads
// them with pg_prewarm. It creates nothing: it skips the databases that lack either extension.
type prewarmer struct{ feature.Env }

// registerPrewarm adds both sides: the leader's hook and the candidate's route.
func registerPrewarm(host *feature.Host) {
	p := &prewarmer{host.Env}
	host.AddStopHook(feature.StopHook{Name: "prewarm", PrepareTimeout: prewarmTimeout, Prepare: p.prepare})
	feature.Route[Batch, Result]{
		Method: http.MethodPost, Path: prewarmPath, Access: api.Member, Timeout: batchTimeout, Serve: p.serve,
	}.Mount(host)
}

func (p *prewarmer) prepare(ctx context.Context, env feature.Env, stop feature.PlannedStop) error {
	limit := env.Settings().Dynamic.Maintenance.Prewarm
	if limit == 0 || stop.Kind != feature.StopSwitchover || stop.Required || stop.Successor == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	candidate, _ := env.Snapshot().Get(dcs.MemberKey(stop.Successor))
	pages, err := p.run(ctx, client.Target{Name: stop.Successor, APIURL: dcs.DecodeMemberData(candidate).APIURL})
	log := env.Log.With(zap.String("candidate", stop.Successor), zap.Int64("pages", pages),
		zap.Duration("duration", time.Since(start)))
	switch {
	case err == nil:
		log.Info("prewarmed the switchover candidate")
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		log.Info("prewarming reached its time limit; continuing the switchover")
	default:
		log.Warn("could not prewarm the switchover candidate; continuing the switchover", zap.Error(err))
	}
	return nil
}

var errNoExtensions = errors.New("no database has the extensions pg_buffercache and pg_prewarm in a " +
	"schema that a superuser owns; create both in such a schema in the databases to prewarm")

// run returns the number of pages that the candidate has loaded. A failure in one database does not skip the others.
func (p *prewarmer) run(ctx context.Context, candidate client.Target) (pages int64, err error) {
	databases, err := p.databases(ctx)
	if err != nil {
		return 0, fmt.Errorf("could not list the databases: %w", err)
	}
	var errs []error
	found := false
	for _, database := range databases {
		batches, ok, err := p.cachedPages(ctx, database)
		found = found || ok
		for i := 0; i < len(batches) && err == nil; i++ {
			var loaded Result
			loaded, err = feature.Call[Result](ctx, p.Agents, http.MethodPost, candidate, prewarmPath, batches[i])
			pages += loaded.Pages
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("database %q: %w", database, err))
		}
		if ctx.Err() != nil {
			return pages, ctx.Err()
		}
	}
	if !found && len(errs) == 0 {
		return 0, errNoExtensions
	}
	return pages, errors.Join(errs...)
}

func (p *prewarmer) serve(r *http.Request, batch Batch) (Result, error) {
	pages, err := p.load(r.Context(), batch)
	if err != nil {
		return Result{}, feature.Refuse(http.StatusServiceUnavailable, "failed", err)
	}
	return Result{Pages: pages}, nil
}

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
		schema, err = schemaOf(ctx, conn, extension)
		if schema == "" {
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
