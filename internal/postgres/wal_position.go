package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// WALEnd returns the end of the WAL on disk for a server that is stopped or replaying. pg_control records only the last
// checkpoint, which gigabytes of WAL may follow. If known is nonzero, it is an LSN that the WAL has reached, and the
// scan starts there.
func (s *Server) WALEnd(ctx context.Context, known election.LSN) (election.LSN, error) {
	c, err := s.Data.Control()
	var r *wal.Reader
	if err == nil {
		r, err = s.readWALTo(max(c.Checkpoint, c.MinRecoveryEnd, known))
	}
	if err != nil {
		return 0, fmt.Errorf("could not find the end of the WAL: %w", err)
	}
	r.Interrupt = ctx.Err
	from, ok := r.RecordBefore(known, c.Checkpoint)
	if !ok {
		from = c.Checkpoint
	}
	found, err := r.Scan(from, from, ^uint64(0))
	if err != nil {
		return 0, fmt.Errorf("could not find the end of the WAL: %w", err)
	}
	if tl, err := s.WALTimeline(found.End); err != nil || tl != r.Timeline() {
		return found.End, errors.Join(err, errors.New("could not find the end of the WAL: it continues on a newer timeline"))
	}
	return found.End, nil
}

// readWALTo returns a reader for the newest local timeline at an LSN.
func (s *Server) readWALTo(lsn election.LSN) (*wal.Reader, error) {
	tl, err := s.WALTimeline(lsn)
	if err != nil {
		return nil, err
	}
	history, err := s.TimelineHistory(tl)
	if err != nil {
		return nil, err
	}
	return s.readWAL(tl, history)
}

// A server can be serving its clients while rejecting pgha, for example because of pg_hba.conf, a dropped role or
// database, or max_connections. Its role and WAL position can then still be read from its files.

// Refusal returns the error with which a server rejected a connection or query. It returns false if the server did not
// respond, is starting or stopping, or timed out.
func Refusal(err error) (string, bool) {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || strings.HasPrefix(pg.Code, "57") || errors.Is(err, ErrOtherServer) {
		return "", false
	}
	return fmt.Sprintf("%s: %s (SQLSTATE %s)", pg.Severity, pg.Message, pg.Code), true
}

// walEnd caches the end of the last valid record from the previous scan.
type walEnd struct {
	mu       sync.Mutex
	system   uint64
	timeline election.Timeline
	at       election.LSN
}

// ObserveOrRead calls Observe, and falls back to ObserveFiles if the server responds with an error.
func (s *Server) ObserveOrRead(ctx context.Context) (Observation, error) {
	octx, cancel := context.WithTimeout(ctx, remoteTimeout) // limits only the query; reading the files may take longer
	defer cancel()
	o, err := s.Observe(octx)
	if _, refused := Refusal(err); refused {
		if o, ferr := s.ObserveFiles(ctx, 0); ferr == nil {
			return o, nil
		}
	}
	return o, err
}

// ObserveFiles derives the role, system identifier, timeline and end of WAL of a running server from its files. A
// standby may not have replayed up to that position yet. reached is an LSN that the server is known to have reached.
func (s *Server) ObserveFiles(ctx context.Context, reached election.LSN) (Observation, error) {
	c, err := s.Data.Control()
	if err != nil {
		return Observation{}, err
	}
	o := Observation{SystemID: c.SystemID, Version: s.major() * 10000}
	switch c.State {
	case wal.InProduction:
		o.Role = election.RolePrimary
	case wal.InArchiveRecovery:
		o.Role = election.RoleStandby
	default:
		return o, fmt.Errorf("unexpected cluster state in pg_control: %s", c.State)
	}
	if o.Timeline, err = s.WALTimeline(max(reached, c.MinRecoveryEnd, c.Checkpoint)); err != nil {
		return o, err
	}
	p := Position{Timeline: o.Timeline}
	if p.History, err = s.TimelineHistory(o.Timeline); err != nil {
		return o, err
	}
	last := &s.walEnd
	last.mu.Lock()
	defer last.mu.Unlock()
	if last.system == c.SystemID && last.timeline == o.Timeline {
		c.MinRecoveryEnd = max(c.MinRecoveryEnd, last.at) // avoid rescanning from the last checkpoint every time
	}
	end, err := s.endOfWAL(ctx, c, p, reached)
	if err != nil {
		return o, err
	}
	last.system, last.timeline, last.at = c.SystemID, o.Timeline, end
	end = max(end, reached)
	if o.Role == election.RolePrimary {
		o.WriteLSN, o.FlushLSN = end, end
	} else {
		o.ReceiveLSN, o.ReplayLSN = end, end
	}
	return o, nil
}

// WALTimeline returns the highest timeline for which pg_wal has a segment at lsn. On a standby, it can be newer than
// the timeline in pg_control.
func (s *Server) WALTimeline(lsn election.LSN) (election.Timeline, error) {
	c, err := s.Data.Control()
	if err != nil {
		return 0, err
	}
	if c.WALSegmentSize == 0 {
		return 0, fmt.Errorf("could not determine the WAL timeline: pg_control has no WAL segment size")
	}
	size := election.LSN(c.WALSegmentSize)
	segment := lsn / size
	entries, err := os.ReadDir(s.Data.Path("pg_wal"))
	if err != nil {
		return 0, fmt.Errorf("could not determine the WAL timeline: %w", err)
	}
	tl := max(c.Timeline, c.MinRecoveryEndTimeline)
	for _, e := range entries {
		own, number, ok := wal.ParseFileName(e.Name(), size)
		// An LSN on a segment boundary is also the end of the previous segment.
		if ok && (number == segment || lsn%size == 0 && number+1 == segment) {
			tl = max(tl, own)
		}
	}
	return tl, nil
}

// readWAL returns a reader for the local WAL.
func (s *Server) readWAL(tl election.Timeline, h election.History) (*wal.Reader, error) {
	c, err := s.Data.Control()
	if err != nil {
		return nil, err
	}
	return wal.NewReader(s.Data.Path("pg_wal"), c, tl, h)
}

// ShutdownCheckpointEnd returns where the WAL of a cleanly stopped primary ends. See wal.ShutdownCheckpointEnd.
func (s *Server) ShutdownCheckpointEnd(c wal.ControlData) (election.LSN, error) {
	return wal.ShutdownCheckpointEnd(s.Data.Path("pg_wal"), c)
}
