package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Subscription identifies a logical replication subscription. Both names are quoted as SQL identifiers.
type Subscription struct {
	Database string `json:"database"`
	Name     string `json:"name"`
}

// PostgreSQL stores the option as it was written. The limit keeps a role that may create subscriptions from flooding
// the agent.
const asyncSubscriptionsQuery = `SELECT quote_ident(d.datname), quote_ident(s.subname)
 FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
 WHERE s.subenabled AND lower(s.subsynccommit) NOT IN ('on', 'remote_apply', 'true', 'yes', '1')
  AND NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> ''
 ORDER BY 1, 2 LIMIT 20`

// AsyncSubscriptions returns up to 20 enabled subscriptions that do not wait for the synchronous standbys. They confirm
// rows to the publisher that a failover can lose. The result is empty on a standby, and if no commit waits for one.
func AsyncSubscriptions(ctx context.Context, conn *pgx.Conn) ([]Subscription, error) {
	rows, _ := conn.Query(ctx, asyncSubscriptionsQuery, pgx.QueryExecModeSimpleProtocol) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Subscription])
	if err != nil {
		return nil, fmt.Errorf("could not list the subscriptions: %w", err)
	}
	return found, nil
}

// The order is random, so that subscriptions which cannot be changed do not keep the others from their turn.
const unflushedSubscriptionsQuery = `SELECT d.datname::text, s.subname::text
 FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
 WHERE lower(s.subsynccommit) IN ('off', 'false', 'no', '0') AND d.datallowconn AND NOT pg_is_in_recovery()
 ORDER BY random() LIMIT 20`

// SynchronizeSubscriptions sets synchronous_commit to on for up to 20 subscriptions that have it off, which is
// PostgreSQL's default. It returns them as database.name. Their workers apply the change without a restart.
func (s *Status) SynchronizeSubscriptions(ctx context.Context) (changed []string, err error) {
	type subscription struct{ Database, Name string }
	var found []subscription
	err = s.withConn(ctx, func(conn *pgx.Conn) (err error) {
		rows, _ := conn.Query(ctx, unflushedSubscriptionsQuery, pgx.QueryExecModeSimpleProtocol) // as above
		found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[subscription])
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not list the subscriptions: %w", err)
	}
	var errs []error
	for _, sub := range found {
		conn, err := s.conns.adminConnect(ctx, sub.Database)
		if err == nil {
			_, err = conn.Exec(ctx, "SET lock_timeout = '1s'; ALTER SUBSCRIPTION "+pgx.Identifier{sub.Name}.Sanitize()+
				" SET (synchronous_commit = on)")
			closeConn(conn)
		}
		switch {
		case err == nil:
			changed = append(changed, sub.Database+"."+sub.Name)
		case sqlState(err) != codeUndefinedObject:
			errs = append(errs, fmt.Errorf("could not set synchronous_commit of subscription %s in database %s: %w",
				sub.Name, sub.Database, err))
		}
	}
	return changed, errors.Join(errs...)
}
