package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
)

// searchPath keeps the functions, operators and tables that users create out of pgha's statements, most of which run
// as a superuser.
const searchPath = "pg_catalog"

// Connect opens a SQL or replication session. All of pgha's own sessions are opened by it, and it pins search_path.
//
// The settings of cfg are sent in the startup packet. If the role lacks the privilege for one of them, or a connection
// pooler rejects them, Connect reconnects without them and applies as many as it can. It fails if search_path is not
// among those.
func Connect(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg = cfg.Copy()
	cfg.RuntimeParams["search_path"] = searchPath
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil || !settingsRefused(err) {
		return conn, err
	}
	wanted := cfg.RuntimeParams
	cfg.RuntimeParams = plainParams(wanted)
	conn, again := pgx.ConnectConfig(ctx, cfg)
	if again != nil {
		return nil, err
	}
	if wanted["replication"] == "true" {
		return conn, nil // a physical replication session runs no SQL
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		_, err := conn.Exec(ctx, "SELECT pg_catalog.set_config($1, $2, false)", pgx.QueryExecModeSimpleProtocol, name,
			wanted[name])
		if err != nil && (ctx.Err() != nil || name == "search_path") {
			closeConn(conn)
			return nil, fmt.Errorf("could not set %s: %w", name, err)
		}
	}
	return conn, nil
}

// ConnectAsApplication opens a session on an address that may be a connection pooler. Unlike Connect it sets nothing,
// because a setting would remain on a server connection that other clients share. The caller must therefore qualify
// every function, operator, type and table in its statements.
func ConnectAsApplication(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	return pgx.ConnectConfig(ctx, cfg)
}
