package member

import (
	"context"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// walEnd is the end of the WAL on disk in one data directory. It is valid until a server writes there again.
type logEnd struct {
	data string // ID of the data directory
	lsn  election.LSN
	read bool // the WAL was read to its end; otherwise lsn is a lower bound
}

// walSearch is a request to find the end of the WAL. known is the last observed position, and least is a lower bound.
type logSearch struct {
	data         string
	known, least election.LSN
}

// walEndTimeout is longer than it takes to read all WAL between two checkpoints.
const logEndTime = 5 * election.Minute

// findWALEnd returns the end of the WAL of a server that does not respond, or zero while the search is running. Until
// then the other members wait, because this one may be ahead (rule race.wait_better). The caller must hold the lock.
func (m *Member) findLogEnd(data string, known, least election.LSN) election.LSN {
	if m.looks.logEnd.lsn != 0 && m.looks.logEnd.data == data {
		return m.looks.logEnd.lsn
	}
	m.looks.search = &logSearch{data, known, least}
	return 0
}

// searchWAL starts the search for the end of the WAL if one was requested.
func (m *Member) searchLog() {
	var s *logSearch
	var since election.Instant
	if m.With(func() { s, m.looks.search, since = m.looks.search, nil, m.Local.Since }); s == nil {
		return
	}
	m.Once(&m.steps.searchLog, logEndTime, func(ctx context.Context) error {
		end, err := m.server.LogEnd(ctx, s.known)
		m.With(func() {
			if m.Local.Since == since || m.Local.Signal { // otherwise the server may have written more
				// record even a failure, because other members are waiting
				m.looks.logEnd = logEnd{s.data, max(end, s.least), err == nil}
			}
		})
		m.LookSoon()
		return err
	})
}

// readPosition determines a standby's WAL position. After a start, a standby accepts sessions while it replays the WAL
// that it had received earlier. Its position is unknown until that replay ends, and an election needs the positions of
// enough members. The replay has ended when it reaches the end of the WAL on disk. postgres.ReadAll alone cannot detect
// this if restore_command takes longer than wal_retrieve_retry_interval, because the startup process then never waits
// between attempts. The caller must hold the lock.
func (m *Member) readPosition(o *postgres.Observation, l *election.Local) {
	end := m.looks.logEnd
	known := end.read && end.data == l.DataID && l.DataID != ""
	if o.ReadAll() || known && o.ReplayLSN >= end.lsn {
		m.looks.readAll = o.Life()
	}
	switch {
	case m.looks.readAll == o.Life():
		l.LSN, m.looks.logEnd = max(o.ReceiveLSN, o.ReplayLSN), logEnd{}
	case l.DataID != "" && !known:
		m.looks.logEnd = logEnd{} // search again
		m.findLogEnd(l.DataID, o.ReplayLSN, o.ReplayLSN)
		fallthrough
	default:
		l.LogEnd = end.lsn
	}
}
