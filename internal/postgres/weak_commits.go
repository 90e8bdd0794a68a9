package postgres

import (
	"context"
	"fmt"
)

// weakCommitsQuery includes subscriptions, which acknowledge their commits to the publisher.
const weakCommitsQuery = `SELECT count(*) FILTER (WHERE assignment ~* '=(off|no|false|0)$') > 0,
 count(*) > 0 OR EXISTS (SELECT FROM pg_subscription WHERE subsynccommit !~* '^(on|remote_apply)$')
 FROM pg_db_role_setting, unnest(setconfig) assignment
 WHERE assignment ~* '^synchronous_commit=(local|remote_write|off|no|false|0)$'`

// WeakCommits reports whether synchronous_commit is lowered for this server, a database or a role. With skipsFlush, a
// crash can lose commits without a trace in the WAL. With skipsStandbys, a commit can succeed before a standby has
// flushed it. The server may be down: the catalog is read from src, a copy of its data.
func (s *Server) WeakCommits(ctx context.Context, src Source) (skipsFlush, skipsStandbys bool, err error) {
	value, err := s.Config.offlineSetting(ctx, "synchronous_commit")
	if err != nil {
		return false, false, fmt.Errorf("could not read synchronous_commit: %w", err)
	}
	if value == "off" {
		return true, true, nil
	}
	conn, err := s.Sources.Connect(ctx, src)
	if err != nil {
		return false, false, err
	}
	defer closeConn(conn)
	if err := conn.QueryRow(ctx, weakCommitsQuery).Scan(&skipsFlush, &skipsStandbys); err != nil {
		return false, false, fmt.Errorf("could not read the settings of databases and roles on %s: %w", src, err)
	}
	return skipsFlush, skipsStandbys || value != "on" && value != "remote_apply", nil
}
