package postgres

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
)

// searchPath keeps the functions, operators and tables that users create out of pgha's statements, most of which run
// as a superuser.
const searchPath = "pg_catalog"

// maxMessageSize is the default limit for one message from a server, in bytes. The largest are the files of slots.
const maxMessageSize = 32 << 20

// Open opens every connection of pgha to PostgreSQL or PgBouncer. It changes no setting of the session, which may be a
// pooled one, so the caller must qualify every function, operator, type and table in its statements.
//
// Unless cfg.RequireAuth allows it, Open fails if the server requests the password in clear text. Unless cfg has
// another limit, a message of more than 32 MiB ends the connection.
func Open(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg = cfg.Copy()
	cfg.RequireAuth = cmp.Or(cfg.RequireAuth, noClearText)
	cfg.MaxProtocolMessageBodyLen = cmp.Or(cfg.MaxProtocolMessageBodyLen, maxMessageSize)
	conn, err := pgx.ConnectConfig(ctx, cfg)
	// The password as given comes first, because only SCRAM normalizes it.
	if prepared := saslPrep(cfg.Password); sqlState(err) == codeWrongPassword && prepared != driverPrep(cfg.Password) {
		cfg.Password = prepared
		return pgx.ConnectConfig(ctx, cfg)
	}
	return conn, err
}

// Connect is like Open for pgha's own SQL or replication sessions, and pins search_path.
//
// The settings of cfg are sent in the startup packet. If the role lacks the privilege for one of them, or a connection
// pooler rejects them, Connect reconnects without them and applies as many as it can. It fails if search_path is not
// among those.
func Connect(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg = cfg.Copy()
	cfg.RuntimeParams["search_path"] = searchPath
	conn, err := Open(ctx, cfg)
	if err == nil || !settingsRefused(err) {
		return conn, err
	}
	wanted := cfg.RuntimeParams
	cfg.RuntimeParams = plainParams(wanted)
	conn, again := Open(ctx, cfg)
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
