package member

import (
	"context"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// walEnd is the end of the WAL on disk in one data directory. It is valid until a server writes there again.
type walEnd struct {
	data string // ID of the data directory
	lsn  election.LSN
	read bool // the WAL was read to its end; otherwise lsn is a lower bound
}

// walSearch is a request to find the end of the WAL. known is the last observed position, and least is a lower bound.
type walSearch struct {
	data         string
	known, least election.LSN
}

// walEndTimeout is longer than it takes to read all WAL between two checkpoints.
const walEndTimeout = 5 * election.Minute

// findWALEnd returns the end of the WAL of a server that does not respond, or zero while the search is running. Until
// then the other members wait, because this one may be ahead (rule race.wait_better). The caller must hold the lock.
func (m *Member) findWALEnd(data string, known, least election.LSN) election.LSN {
	if m.observer.walEnd.lsn != 0 && m.observer.walEnd.data == data {
		return m.observer.walEnd.lsn
	}
	m.observer.search = &walSearch{data, known, least}
	return 0
}

// searchWAL starts the search for the end of the WAL if one was requested.
func (m *Member) searchWAL() {
	var s *walSearch
	var since election.Instant
	if m.With(func() { s, m.observer.search, since = m.observer.search, nil, m.Local.Since }); s == nil {
		return
	}
	m.Once(&m.steps.searchWAL, walEndTimeout, func(ctx context.Context) error {
		end, err := m.server.WALEnd(ctx, s.known)
		m.With(func() {
			if m.Local.Since == since || m.Local.Signal { // otherwise the server may have written more
				// record even a failure, because other members are waiting
				m.observer.walEnd = walEnd{s.data, max(end, s.least), err == nil}
			}
		})
		m.ObserveSoon()
		return err
	})
}

// readPosition determines a standby's WAL position. After a start, a standby accepts sessions while it replays the WAL
// that it had received earlier. Its position is unknown until that replay ends, and an election needs the positions of
// enough members. The replay has ended when it reaches the end of the WAL on disk. postgres.ReadAll alone cannot detect
// this if restore_command takes longer than wal_retrieve_retry_interval, because the startup process then never waits
// between attempts. The caller must hold the lock.
func (m *Member) readPosition(o *postgres.Observation, l *election.Local) {
	end := m.observer.walEnd
	known := end.read && end.data == l.DataID && l.DataID != ""
	if o.ReadAll() || known && o.ReplayLSN >= end.lsn {
		m.observer.readAll = o.Incarnation()
	}
	switch {
	case m.observer.readAll == o.Incarnation():
		l.LSN, m.observer.walEnd = max(o.ReceiveLSN, o.ReplayLSN), walEnd{}
	case l.DataID != "" && !known:
		m.observer.walEnd = walEnd{} // search again
		m.findWALEnd(l.DataID, o.ReplayLSN, o.ReplayLSN)
		fallthrough
	default:
		l.WALEnd = end.lsn
	}
}
