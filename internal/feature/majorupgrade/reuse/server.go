package reuse

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	// chunkSize is the number of bytes in one read. It is a multiple of every page size.
	chunkSize = 1 << 20
	// queryTimeout limits each query.
	queryTimeout = time.Minute
)

// Server is a session of a member's PostgreSQL. It needs only the privileges that pg_rewind needs.
type Server struct{ *pgx.Conn }

// query reads one row. scan may be nil; it is called while values of the type pgtype.DriverBytes are valid.
func (s Server) query(ctx context.Context, sql string, args, into []any, scan func()) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	rows, err := s.Query(ctx, sql, args...)
	if err != nil {
		return err
	}
	_, err = pgx.ForEachRow(rows, into, func() error {
		if scan != nil {
			scan()
		}
		return nil
	})
	return err
}

// readAt reads from a file in the data directory. n is less than len(p) only at the end of the file.
func (s Server) readAt(ctx context.Context, path string, p []byte, offset int64) (n int, err error) {
	var data pgtype.DriverBytes
	err = s.query(ctx, "SELECT pg_catalog.pg_read_binary_file($1, $2, $3, true)", []any{path, offset, len(p)},
		[]any{&data}, func() { n = copy(p, data) })
	if err == nil && data == nil {
		err = fs.ErrNotExist
	}
	if err != nil {
		return 0, fmt.Errorf("could not read %s on %s: %w", path, s.Config().Host, err)
	}
	return n, nil
}

// position returns the end of the WAL whose changes the server's files can contain.
func (s Server) position(ctx context.Context) (pgstate.LSN, error) {
	var text string
	if err := s.query(ctx, `SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn()
		ELSE pg_catalog.pg_current_wal_flush_lsn() END::text`, nil, []any{&text}, nil); err != nil {
		return 0, fmt.Errorf("could not read the WAL position: %w", err)
	}
	return pgstate.ParseLSN(text)
}

// Image returns the content of the leader's image.
func (s Server) Image(ctx context.Context) io.Reader {
	var offset int64
	return bufio.NewReaderSize(readerFunc(func(p []byte) (int, error) {
		n, err := s.readAt(ctx, ImagePath, p, offset)
		offset += int64(n)
		if n == 0 && err == nil {
			err = io.EOF
		}
		return n, err
	}), chunkSize)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// CheckWAL fails unless the leader, on the given timeline, still has the WAL that follows the image, and that WAL
// replaces each page that it changes.
func (s Server) CheckWAL(ctx context.Context, image wal.ControlData, timeline pgstate.Timeline) error {
	var fullPages bool
	if err := s.query(ctx, "SELECT pg_catalog.current_setting('full_page_writes')::bool", nil, []any{&fullPages},
		nil); err != nil {
		return err
	}
	if !fullPages {
		return errors.New("full_page_writes is off, so pages that change could not be verified")
	}
	for ; timeline > 0; timeline-- {
		path := "pg_wal/" + wal.FileName(timeline, uint64(image.Checkpoint), uint64(image.WALSegmentSize))
		if _, err := s.readAt(ctx, path, make([]byte, 1), 0); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fmt.Errorf("the leader has removed the WAL at %s", image.Checkpoint)
}
