package postgres

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
)

// This file collects evidence of damaged pages. PostgreSQL finds all of it; pgha reads no page.

const codeDataCorrupted = "XX001"

// ErrNoChecksums means that a server's pages cannot be checked.
var ErrNoChecksums = errors.New("data checksums are off; enable them with pg_checksums on a stopped member")

// DamageError reports that a server has found a page with a wrong checksum.
type DamageError struct {
	// Detail is the server's message about the first such page.
	Detail string
}

func (e *DamageError) Error() string { return "found damaged pages: " + e.Detail }

// CheckPages has a primary or a standby verify the checksums of its pages, at up to rate kB/s, or without a limit if
// rate is zero. It returns the number of bytes read. The error wraps a *DamageError or ErrNoChecksums where they apply.
//
// The check is a base backup that is discarded. It sends the command itself, because pg_basebackup 14 cannot discard a
// backup with tablespaces. The server skips pages whose header claims that they are new or were changed meanwhile.
func (s *Sources) CheckPages(ctx context.Context, src Source, rate int, progress Progress) (int64, error) {
	conn, err := s.connectReplication(ctx, src)
	if err != nil {
		return 0, err
	}
	defer closeConns([]*pgconn.PgConn{conn})
	check := pageCheck{progress: progress}
	ctx, cancel := wait.WithStallTimeout(ctx, backupStallTimeout, check.done.Load)
	defer cancel()
	if err := check.run(ctx, conn, rate); err != nil {
		return 0, fmt.Errorf("page check of %s: %w", src.Name, cmp.Or(context.Cause(ctx), err))
	}
	return check.done.Load(), nil
}

// pageCheck is the state of one BASE_BACKUP command.
type pageCheck struct {
	progress Progress
	streamed bool // the server sends the files, instead of progress messages
	done     atomic.Int64
	total    int64
	warning  string
}

func (c *pageCheck) run(ctx context.Context, conn *pgconn.PgConn, rate int) error {
	row, err := replicationRow(ctx, conn, "SHOW data_checksums", 1)
	if err != nil {
		return err
	}
	if row[0] != "on" {
		return ErrNoChecksums
	}
	command, limit := "BASE_BACKUP (LABEL 'pgha page check', PROGRESS, CHECKPOINT 'fast', WAIT false, "+
		"TARGET 'blackhole'%s)", ", MAX_RATE "
	c.streamed = strings.HasPrefix(conn.ParameterStatus("server_version"), "14")
	if c.streamed {
		command, limit = "BASE_BACKUP LABEL 'pgha page check' PROGRESS FAST NOWAIT%s", " MAX_RATE "
	}
	conn.Frontend().Send(&pgproto3.Query{String: fmt.Sprintf(command, pick(rate == 0, "", limit+strconv.Itoa(rate)))})
	if err := conn.Frontend().Flush(); err != nil {
		return err
	}
	for {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		if finished, err := c.read(message); finished {
			return err
		}
	}
}

func (c *pageCheck) read(message pgproto3.BackendMessage) (finished bool, _ error) {
	switch m := message.(type) {
	case *pgproto3.DataRow:
		if len(m.Values) == 3 { // a tablespace, with its size in kB
			size, _ := strconv.ParseInt(string(m.Values[2]), 10, 64) // the total only serves the progress report
			c.total += size << 10
		}
	case *pgproto3.CopyData:
		if c.streamed {
			c.done.Add(int64(len(m.Data)))
		} else if len(m.Data) == 9 && m.Data[0] == 'p' {
			c.done.Store(int64(binary.BigEndian.Uint64(m.Data[1:])))
		}
		c.progress(c.done.Load(), max(c.total, c.done.Load()))
	case *pgproto3.NoticeResponse:
		if c.warning == "" && strings.HasPrefix(m.Message, "checksum verification failed") {
			c.warning = m.Message
		}
	case *pgproto3.ErrorResponse:
		if m.Code == codeDataCorrupted {
			return true, &DamageError{safetext.Truncate(cmp.Or(c.warning, m.Message), maxLogExcerpt)}
		}
		return true, pgconn.ErrorResponseToPgError(m)
	case *pgproto3.ReadyForQuery:
		return true, nil
	}
	return false, nil
}

// The row without a name counts the shared catalogs.
const checksumFailureQuery = `SELECT max(checksum_last_failure),
 coalesce((array_agg('database ' || quote_ident(datname) ORDER BY checksum_last_failure DESC))[1], 'a shared catalog')
 FROM pg_stat_database WHERE checksum_failures > 0`

// LastChecksumFailure describes the last checksum failure that the server has counted, or returns "". The server
// forgets its statistics in a crash.
func (s *Status) LastChecksumFailure(ctx context.Context) (evidence string, at time.Time, _ error) {
	var last *time.Time
	var where string
	if err := s.queryRow(ctx, checksumFailureQuery, &last, &where); err != nil {
		return "", at, fmt.Errorf("could not query the checksum failures: %w", err)
	}
	if last == nil {
		return "", at, nil
	}
	return "PostgreSQL counted a checksum failure in " + where, *last, nil
}
