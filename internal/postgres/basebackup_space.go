package postgres

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// ClonePlan describes the base backup that Volumes measures.
type ClonePlan struct {
	Source  Source
	Options []Option
	// AtLeast is a lower bound for the size in bytes, from an earlier attempt.
	AtLeast int64
	// Old and Superseded are paths of preserved data, as in pgstate.Volume.
	Old, Superseded []string
}

// Volumes measures the file systems that a base backup of the source would use. See datadir.Dir.Volumes.
func (cl *Cloner) Volumes(ctx context.Context, p ClonePlan) ([]pgstate.Volume, error) {
	rctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	opts := cl.withLocalLayout(rctx, p.Source, p.Options)
	sizes, err := cl.sourceSizes(rctx, p.Source)
	if err != nil {
		cl.log.Warn("could not query the size of the source; estimating the base backup from the local data directory",
			zap.Error(err))
	}
	need := map[string]int64{}
	for place, size := range sizes {
		if place != "" {
			place = mappedLocation(place, opts)
		}
		need[place] += size
	}
	return cl.Data.Volumes(ctx, datadir.Demand{Sizes: need, AtLeast: p.AtLeast, Old: p.Old, Superseded: p.Superseded})
}

// mappedLocation returns the directory in which pg_basebackup places a tablespace.
func mappedLocation(location string, options []Option) string {
	for _, o := range options {
		from, to, ok := strings.Cut(o.Value, "=")
		if ok && o.Name == "tablespace-mapping" && filepath.Clean(from) == location {
			return to
		}
	}
	return location
}

// sourceSizes returns the size of the source in bytes by tablespace location; "" is the data directory. The rewind role
// may lack the privilege to read tablespace sizes, so database sizes are used if there are no user tablespaces.
func (cl *Cloner) sourceSizes(ctx context.Context, src Source) (map[string]int64, error) {
	if src.Host == "" {
		return nil, errors.New("it is a backup")
	}
	conn, err := cl.sources.Connect(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	const spaces = "SELECT count(*) FROM pg_catalog.pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global')"
	var n int
	if err := conn.QueryRow(ctx, spaces).Scan(&n); err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, err)
	}
	query := "SELECT '', sum(pg_catalog.pg_database_size(oid))::bigint FROM pg_catalog.pg_database"
	if n > 0 {
		query = "SELECT pg_catalog.pg_tablespace_location(oid), coalesce(sum(pg_catalog.pg_tablespace_size(oid)), 0)::bigint FROM pg_catalog.pg_tablespace GROUP BY 1"
	}
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, err)
	}
	out := make(map[string]int64)
	var place string
	var size int64
	if _, err := pgx.ForEachRow(rows, []any{&place, &size},
		func() error { out[place] = size; return nil }); err != nil {
		return nil, fmt.Errorf("could not query the size of source %s: %w", src, err)
	}
	return out, nil
}
