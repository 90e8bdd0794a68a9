package ui

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// serverParameters are those of this member's PostgreSQL, by name. They are nil if it has not responded.
type serverParameters = map[string]postgres.Parameter

func (h *Handler) serverParameters(ctx context.Context, state *cluster.State) serverParameters {
	key := strconv.FormatInt(state.Config.ModRevision, 10)
	parameters, _ := h.parameters.get(ctx, key, func(ctx context.Context) serverParameters {
		parameters, _ := h.opts.Parameters(ctx) // the page shows them as unknown, and the overview has the cause
		return parameters
	})
	if parameters == nil {
		return nil
	}
	return *parameters
}

// sourceOf names the origin of a parameter on a member.
func sourceOf(p postgres.Parameter, member string) string {
	return map[postgres.Origin]string{
		postgres.FromDefault:     sourceServer,
		postgres.FromUserFile:    "PostgreSQL's files on " + member,
		postgres.FromTuning:      "pgha.tune on " + member,
		postgres.FromAgent:       "pgha's default",
		postgres.FromAlterSystem: "ALTER SYSTEM on " + member,
	}[p.Origin]
}

// bytesPerUnit returns the size of a unit of pg_settings, such as "8kB", or zero if it is not a size.
func bytesPerUnit(unit string) int64 {
	if !strings.HasSuffix(unit, "B") {
		return 0
	}
	if unit[0] > '9' {
		unit = "1" + unit
	}
	size, _ := pgoptions.ParseBytes(unit, 1) // zero for an unknown unit
	return size
}

// withUnit returns a value with the unit that PostgreSQL assumes for a bare number. Zero and -1 have special meanings.
func withUnit(value, unit string) string {
	if n, err := strconv.ParseFloat(value, 64); err != nil || n <= 0 {
		return value
	}
	if size := bytesPerUnit(unit); size > 0 {
		if bytes, err := pgoptions.ParseBytes(value, size); err == nil {
			return conf.FormatBytes(bytes)
		}
	}
	return value + unit
}

// allocatedParameters are the editable parameters whose size PostgreSQL can allocate in memory.
const allocatedParameters = `autovacuum_work_mem logical_decoding_work_mem maintenance_work_mem shared_buffers
temp_buffers wal_buffers work_mem`

// reviewValue returns the remarks on a value that PostgreSQL accepts, but that is probably not what the user wants.
// memory is that of the named member in bytes, or zero if it is unknown.
func reviewValue(name, value, unit, member string, memory int64) (remarks []notice) {
	if meaning := withUnit(value, unit); meaning != value {
		remarks = append(remarks, notice{
			toneWarning, fmt.Sprintf("Without a unit, %s means %s.", value, meaning),
			"if you meant another unit, add it to the number",
		})
	}
	size, err := pgoptions.ParseBytes(value, bytesPerUnit(unit))
	if err == nil && memory > 0 && size >= memory && slices.Contains(strings.Fields(allocatedParameters), name) {
		remarks = append(remarks, notice{
			toneWarning, fmt.Sprintf("%s does not fit into the memory of %s, which has %s.",
				withUnit(value, unit), member, formatBytes(uint64(memory))),
			"PostgreSQL may fail to restart, or run out of memory",
		})
	}
	return remarks
}
