package postgres

import (
	"context"
	"errors"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/wal"
)

// CreateTablespaceDir creates the directory of a tablespace whose creation the stopped server could not replay. The
// server's output only prompts the check: the path must be in a record that the server has yet to replay. It reports
// whether another start is worthwhile.
func (w *WALFiles) CreateTablespaceDir(ctx context.Context, output string) bool {
	m := regexp.MustCompile(`FATAL:  directory "(/[^"]+)" does not exist`).FindStringSubmatch(output)
	if m == nil {
		return false
	}
	path := m[1]
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return false
	}
	pending, err := w.pendingTablespaces(ctx)
	if !slices.Contains(pending, path) {
		w.log.Warn("PostgreSQL's log names a missing directory that no tablespace in the WAL uses; it was not created",
			zap.String("path", path), zap.Error(err))
		return false
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		w.log.Warn("could not create the directory for a tablespace that was added on the primary", zap.Error(err))
		return false
	}
	w.log.Warn("created the directory for a tablespace that was added on the primary", zap.String("path", path))
	return true
}

// pendingTablespaces returns the locations of the tablespaces that the local WAL creates after the last checkpoint.
func (w *WALFiles) pendingTablespaces(ctx context.Context) ([]string, error) {
	c, err := w.Data.Control()
	if err != nil {
		return nil, err
	}
	segments, err := wal.ListSegments(w.Data.Path("pg_wal"), c)
	if err != nil {
		return nil, err
	}
	newest := slices.Max(append(slices.Collect(maps.Keys(segments.Files)), c.Timeline))
	history, err := w.TimelineHistory(newest)
	if err != nil {
		return nil, err
	}
	r, err := w.readWAL(newest, history)
	if err != nil {
		return nil, err
	}
	r.Interrupt = ctx.Err
	found, err := r.Scan(c.Redo, c.Redo, math.MaxUint64)
	return found.Tablespaces, err
}
