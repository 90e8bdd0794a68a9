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

// LogEnd is where the log on disk really ends, of a server that is down or reads its log. pg_control names the last checkpoint,
// behind which there can be gigabytes. Known is a position that the log is known to have reached, to begin there; zero: none.
func (s *Server) LogEnd(ctx context.Context, known election.LSN) (election.LSN, error) {
	c, err := s.Data.Control()
	var r *wal.Reader
	if err == nil {
		r, err = s.readWALTo(max(c.Checkpoint, c.MinRecoveryEnd, known))
	}
	if err != nil {
		return 0, fmt.Errorf("end of the WAL: %w", err)
	}
	r.Interrupt = ctx.Err
	from, ok := r.RecordBefore(known, c.Checkpoint)
	if !ok {
		from = c.Checkpoint
	}
	found, err := r.Scan(from, from, ^uint64(0))
	if err != nil {
		return 0, fmt.Errorf("end of the WAL: %w", err)
	}
	if tl, err := s.WALTimeline(found.End); err != nil || tl != r.Timeline() {
		return found.End, errors.Join(err, errors.New("end of the WAL: a newer timeline goes on from there"))
	}
	return found.End, nil
}

// readWALTo reads the log of the newest timeline that this server has at a position.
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

// A server can live, serve its clients, and have nothing but errors for pgha: nobody may log in any more by pg_hba.conf, the
// role or the database is gone, every connection is taken. Its files say what it is and where its log ends.

// Refusal is the error with which a server answered a question. False: it did not answer, is on its way up or down, or gave
// up for want of time.
func Refusal(err error) (string, bool) {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || strings.HasPrefix(pg.Code, "57") || errors.Is(err, ErrOtherServer) {
		return "", false
	}
	return fmt.Sprintf("%s: %s (SQLSTATE %s)", pg.Severity, pg.Message, pg.Code), true
}

// walEnd is where the log ended when it was last read, at the end of a record.
type walEnd struct {
	mu       sync.Mutex
	system   uint64
	timeline election.Timeline
	at       election.LSN
}

// ObserveOrRead is Observe, and ObserveFiles where the server answers with an error.
func (s *Server) ObserveOrRead(ctx context.Context) (Observation, error) {
	octx, cancel := context.WithTimeout(ctx, remoteTime) // a server that hangs; to read its files may take longer
	defer cancel()
	o, err := s.Observe(octx)
	if _, refused := Refusal(err); refused {
		if o, ferr := s.ObserveFiles(ctx, 0); ferr == nil {
			return o, nil
		}
	}
	return o, err
}

// ObserveFiles says of a running server what its files know: role, system, timeline, and where the log ends, of which a standby
// may not have replayed the last part yet. reached is a position that the server is known to have had.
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
		return o, fmt.Errorf("pg_control: the server is %s", c.State)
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
		c.MinRecoveryEnd = max(c.MinRecoveryEnd, last.at) // else all since the last checkpoint is read each time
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

// WALTimeline is the highest timeline of which this server holds the log at a position: the one a
// standby has received up to there, also when pg_control does not say so yet.
func (s *Server) WALTimeline(lsn election.LSN) (election.Timeline, error) {
	c, err := s.Data.Control()
	if err != nil {
		return 0, err
	}
	if c.WALSegmentSize == 0 {
		return 0, fmt.Errorf("wal timeline: pg_control names no segment size")
	}
	size := election.LSN(c.WALSegmentSize)
	segment := lsn / size
	entries, err := os.ReadDir(s.Data.Path("pg_wal"))
	if err != nil {
		return 0, fmt.Errorf("wal timeline: %w", err)
	}
	tl := max(c.Timeline, c.MinRecoveryEndTimeline)
	for _, e := range entries {
		own, number, ok := wal.ParseFileName(e.Name(), size)
		// At a segment's very beginning the position is the end of the one before.
		if ok && (number == segment || lsn%size == 0 && number+1 == segment) {
			tl = max(tl, own)
		}
	}
	return tl, nil
}

// readWAL reads the log of this server.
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
