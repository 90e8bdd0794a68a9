package postgres

import (
	"context"
	"fmt"
)

// skippedWAL is the least distance by which SkipWAL advances the WAL, in bytes.
const skippedWAL = 1 << 20

// SkipWAL leaves the next WAL positions of a primary unused, by switching to a new segment once or twice.
func (s *Slots) SkipWAL(ctx context.Context) error {
	conn, err := s.conns.adminConnect(ctx, s.opt.Database)
	if err != nil {
		return fmt.Errorf("could not switch to a new WAL segment: %w", err)
	}
	defer closeConn(conn)
	for skipped := int64(0); skipped < skippedWAL; {
		// A switch needs a record in the segment. That is the commit of the previous statement, because it has an ID.
		var bytes int64
		if err := conn.QueryRow(ctx, `SELECT (pg_current_wal_insert_lsn() - old)::bigint
			FROM (SELECT pg_current_xact_id(), pg_switch_wal() OFFSET 0) s (id, old)`).Scan(&bytes); err != nil {
			return fmt.Errorf("could not switch to a new WAL segment: %w", err)
		}
		skipped += bytes
	}
	return nil
}
