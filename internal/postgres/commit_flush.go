package postgres

import (
	"context"
	"fmt"
)

const skipsFlushQuery = `SELECT EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) assignment
 WHERE assignment ~* '^synchronous_commit=(off|no|false|0)$')`

// SkipsCommitFlush reports whether synchronous_commit is off for this server, a database or a role, so that a crash can
// lose commits without a trace in the WAL. The server may be down: the catalog is read from src, a copy of its data.
func (s *Server) SkipsCommitFlush(ctx context.Context, src Source) (skips bool, err error) {
	value, err := s.Config.offlineSetting(ctx, "synchronous_commit")
	if err != nil {
		return false, fmt.Errorf("could not read synchronous_commit: %w", err)
	}
	if value == "off" {
		return true, nil
	}
	conn, err := s.Sources.Connect(ctx, src)
	if err != nil {
		return false, err
	}
	defer closeConn(conn)
	if err := conn.QueryRow(ctx, skipsFlushQuery).Scan(&skips); err != nil {
		return false, fmt.Errorf("could not read the settings of databases and roles on %s: %w", src, err)
	}
	return skips, nil
}
