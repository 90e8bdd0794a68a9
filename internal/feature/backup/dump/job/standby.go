package job

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/standby"
)

// maxSnapshots limits the sessions that a dump on a standby keeps open on the primary.
const maxSnapshots = 8

const (
	databasesQuery = `SELECT array_agg(datname::text ORDER BY pg_database_size(oid) DESC) FROM pg_database
		WHERE datallowconn AND datconnlimit <> -2
		AND CASE WHEN cardinality($1::text[]) > 0 THEN datname = ANY ($1) ELSE datname <> 'template1' END`
	noTimeouts = `SELECT set_config(name, '0', false) FROM pg_settings
		WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout')
		UNION ALL SELECT set_config('application_name', 'pgha-dump snapshot', false)`
	unloggedQuery = `SELECT EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u')`
	// A dump that conflicts with replay stops it for max_standby_streaming_delay.
	replayCriticalQuery = `SELECT current_setting('max_standby_streaming_delay') = '-1'`
)

// withSnapshots calls use while the primary holds a snapshot in the largest databases, as a local pg_dump would. Vacuum
// then removes no row that a dump on a standby needs, which would cancel that dump. Unlike hot_standby_feedback, this
// lasts only as long as the dump.
func (d dumper) withSnapshots(ctx context.Context, wanted []string, use func() error) error {
	var databases []string
	if err := d.query(ctx, &databases, databasesQuery, wanted); err != nil {
		return fmt.Errorf("could not list the databases: %w", err)
	}
	for i, database := range databases {
		conn, err := d.host.Connect(ctx, database)
		if err != nil {
			return fmt.Errorf("could not connect to database %q: %w", database, err)
		}
		defer func() { _ = conn.Close(ctx) }()
		switch unlogged, err := takeSnapshot(ctx, conn); {
		case err != nil:
			return fmt.Errorf("could not take a snapshot of database %q: %w", database, err)
		case unlogged: // on a standby, pg_dump omits their rows without a warning
			return fmt.Errorf("%w: database %q has unlogged tables or sequences", standby.ErrUnsuitable, database)
		case i >= maxSnapshots:
			_ = conn.Close(ctx)
		}
	}
	return use()
}

func takeSnapshot(ctx context.Context, conn *pgx.Conn) (hasUnlogged bool, _ error) {
	for _, statement := range []string{noTimeouts, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"} {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return false, err
		}
	}
	err := conn.QueryRow(ctx, unloggedQuery).Scan(&hasUnlogged)
	return hasUnlogged, err
}

// dumpStandby is the standby's side of a dump.
func (d dumper) dumpStandby(ctx context.Context, _ json.RawMessage, report func(feature.Progress)) (any, error) {
	if _, err := d.client.Find(); err != nil {
		return nil, fmt.Errorf("%w: %w", standby.ErrUnsuitable, err)
	}
	var unlimited bool
	if err := d.query(ctx, &unlimited, replayCriticalQuery); err != nil {
		return nil, fmt.Errorf("could not read max_standby_streaming_delay: %w", err)
	}
	if unlimited && d.backups.Server().MayLead {
		return nil, fmt.Errorf("%w: max_standby_streaming_delay is -1, so a dump could stop its replay",
			standby.ErrUnsuitable)
	}
	if d.host.Settings().Effective.Parameters["synchronous_commit"] == "remote_apply" {
		return nil, fmt.Errorf("%w: synchronous_commit is remote_apply, so a dump could delay commits",
			standby.ErrUnsuitable)
	}
	return d.dumpLocal(ctx, report)
}

// query scans the only value of a query in the agent's database.
func (d dumper) query(ctx context.Context, value any, query string, args ...any) error {
	conn, err := d.host.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return conn.QueryRow(ctx, query, args...).Scan(value)
}
