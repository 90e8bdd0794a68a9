package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/problem"
)

// Subscription identifies a logical replication subscription. Both names are quoted as SQL identifiers.
type Subscription struct {
	Database string `json:"database"`
	Name     string `json:"name"`
}

// PostgreSQL stores the option as it was written. The limit keeps a role that may create subscriptions from flooding
// the list of problems.
const asyncSubscriptionsQuery = `SELECT quote_ident(d.datname), quote_ident(s.subname)
 FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
 WHERE s.subenabled AND lower(s.subsynccommit) NOT IN ('on', 'remote_apply', 'true', 'yes', '1')
  AND NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> ''
 ORDER BY 1, 2 LIMIT 20`

// AsyncSubscriptions returns up to 20 enabled subscriptions that do not wait for the synchronous standbys, which is
// PostgreSQL's default. They confirm rows to the publisher that a failover can lose. The result is empty on a standby,
// and if no commit waits for one.
func AsyncSubscriptions(ctx context.Context, conn *pgx.Conn) ([]Subscription, error) {
	rows, _ := conn.Query(ctx, asyncSubscriptionsQuery, pgx.QueryExecModeSimpleProtocol) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Subscription])
	if err != nil {
		return nil, fmt.Errorf("could not list the subscriptions: %w", err)
	}
	return found, nil
}

func (s Subscription) problem() problem.Problem {
	return problem.New(problem.SubscriptionAsync,
		"subscription %s in database %s does not wait for the standbys, so a failover can lose its rows permanently",
		s.Name, s.Database).
		WithRemedy("in that database, run ALTER SUBSCRIPTION %s SET (synchronous_commit = on)", s.Name)
}
