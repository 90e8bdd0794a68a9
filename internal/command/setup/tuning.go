package setup

import (
	"github.com/pgha/pgha/internal/postgres/tuning"
)

// createStatistics is the option of psql that creates the view pg_stat_statements, if the extension is installed. The
// view covers all databases. It is not created in the application's, whose dumps only a superuser could then restore.
const createStatistics = `-c "DO 'BEGIN CREATE EXTENSION IF NOT EXISTS pg_stat_statements; ` +
	`EXCEPTION WHEN undefined_file OR feature_not_supported THEN NULL; END'"`

func (p *plan) poolerConnections() int {
	return tuning.PoolerConnections(tuning.MaxConnections, len(p.clientHosts()))
}
