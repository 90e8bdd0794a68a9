package setup

import (
	"fmt"

	"github.com/pgha/pgha/internal/postgres/tuning"
)

// createStatistics is the option of psql that creates the view pg_stat_statements, if the extension is installed. The
// view covers all databases. It is not created in the application's, whose dumps only a superuser could then restore.
const createStatistics = `-c "DO 'BEGIN CREATE EXTENSION IF NOT EXISTS pg_stat_statements; ` +
	`EXCEPTION WHEN undefined_file OR feature_not_supported THEN NULL; END'"`

func (p *plan) poolSize() int { return tuning.PoolSize(tuning.MaxConnections, len(p.clientHosts())) }

// tuningText describes the parameters of a new cluster.
func (p *plan) tuningText() string {
	pools := ""
	if p.Pooler {
		pools = fmt.Sprintf(", and %d connections per pool", p.poolSize())
	}
	here := ""
	if sizes := (tuning.Host{Memory: tuning.Memory()}).Sizes(tuning.MaxConnections); len(sizes) > 0 {
		here = fmt.Sprintf(": here, shared_buffers is %s and work_mem %s", sizes["shared_buffers"], sizes["work_mem"])
	}
	return fmt.Sprintf("Each member sizes memory and WAL from its host%s.\n"+
		"The cluster has max_connections %d%s. It uses wal_level %s and\n"+
		"pg_stat_statements, and logs slow statements and lock waits. To see the sizes:",
		here, tuning.MaxConnections, pools, tuning.WALLevel)
}
