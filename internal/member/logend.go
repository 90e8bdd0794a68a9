package member

import (
	"context"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// logEnd is where the log on disk ends in a copy of the data, until a server writes to it again.
type logEnd struct {
	data string // its identity
	lsn  election.LSN
	read bool // the log was read to its end; else lsn is only what it has at least
}

// logSearch is for the end of a log: known is how far it was seen to go, least what it has in any case.
type logSearch struct {
	data         string
	known, least election.LSN
}

// logEndTime is more than it takes to read all that a server keeps between two checkpoints.
const logEndTime = 5 * election.Minute

// findLogEnd says where the log of a server that does not answer ends; zero while that is looked for: the others wait for who may
// have more than they have (rule race.wait_better). Callers hold the lock.
func (m *Member) findLogEnd(data string, known, least election.LSN) election.LSN {
	if m.looks.logEnd.lsn != 0 && m.looks.logEnd.data == data {
		return m.looks.logEnd.lsn
	}
	m.looks.search = &logSearch{data, known, least}
	return 0
}

// searchLog looks for the end of a log, if it is to be looked for.
func (m *Member) searchLog() {
	var s *logSearch
	var since election.Instant
	if m.With(func() { s, m.looks.search, since = m.looks.search, nil, m.Local.Since }); s == nil {
		return
	}
	m.Once(&m.steps.searchLog, logEndTime, func(ctx context.Context) error {
		end, err := m.server.LogEnd(ctx, s.known)
		m.With(func() {
			if m.Local.Since == since || m.Local.Signal { // else it may have been written to
				m.looks.logEnd = logEnd{s.data, max(end, s.least), err == nil} // whatever it came to: the others wait for it
			}
		})
		m.LookSoon()
		return err
	})
}

// readPosition says how far a standby is. What it had received before its start it reads again, and serves sessions meanwhile: until it is through
// nobody knows how far it is, and others may lead only if they know that of enough members. It is through as soon as it has replayed what is found on disk.
// With a restore_command that takes longer than wal_retrieve_retry_interval it never waits between two questions to its archive, which would tell the same
// (postgres.ReadAll). Callers hold the lock.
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
		m.looks.logEnd = logEnd{} // looked for anew
		m.findLogEnd(l.DataID, o.ReplayLSN, o.ReplayLSN)
		fallthrough
	default:
		l.LogEnd = end.lsn
	}
}
