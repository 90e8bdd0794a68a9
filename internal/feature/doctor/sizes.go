package doctor

import (
	"context"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/tuning"
)

const (
	// largeHost is the memory in bytes from which PostgreSQL's default for shared_buffers is reported.
	largeHost          = 4 << 30
	stockSharedBuffers = "128MB"
)

const sizesQuery = `SELECT json_object_agg(name, current_setting(name)) FROM unnest(ARRAY['shared_buffers',
	'effective_cache_size', 'work_mem', 'maintenance_work_mem', 'max_wal_size', 'max_connections']) name`

// checkSizes reports a large host on which PostgreSQL runs with its stock memory settings.
func (e *examination) checkSizes(f *Facts) {
	if f.MemoryBytes < largeHost || f.Postgres.Sizes["shared_buffers"] != stockSharedBuffers {
		return
	}
	p := Codes().New(BelowDefaults, "shared_buffers is PostgreSQL's default of %s on a host with %s of memory",
		stockSharedBuffers, humanize.IBytes(uint64(f.MemoryBytes))).
		WithSeverity(problem.Warning).
		WithRemedy("for the defaults of new clusters, run pghactl edit-config %s -s pgha.tune=true -p wal_level=%s "+
			"and pghactl restart %[1]s --rolling --pending", e.scope, tuning.WALLevel)
	if f.Tune {
		p = p.WithRemedy("run pghactl restart %s --rolling --pending; if the value stays, remove it from the "+
			"configuration, because it overrides pgha.tune", e.scope)
	}
	e.add(f.Member, p)
}

// MemberSizes holds the memory and WAL parameters in effect on a member. Its JSON form is documented output of pghactl.
type MemberSizes struct {
	Member      string            `json:"member"`
	MemoryBytes int64             `json:"memory_bytes,omitempty"`
	Parameters  map[string]string `json:"parameters,omitempty"`
	Error       string            `json:"error,omitempty"`
}

// Sizes requests those parameters from all members in parallel.
func Sizes(ctx context.Context, c *admin.Client, state *cluster.State) []MemberSizes {
	return parallel.Map(state.Members, func(m cluster.Member) (sizes MemberSizes) {
		sizes.Member = m.Name
		switch facts, err := memberFacts(ctx, c, m, DefaultTimeout); {
		case err != nil:
			sizes.Error = err.Error()
		case facts.Postgres == nil:
			sizes.Error = "PostgreSQL did not respond"
		default:
			sizes.MemoryBytes, sizes.Parameters = facts.MemoryBytes, facts.Postgres.Sizes
		}
		return sizes
	})
}
