package member

import (
	"context"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// walEnd is the end of the WAL on disk in one data directory. It is valid until a server writes there again.
type walEnd struct {
	data string // ID of the data directory
	lsn  pgstate.LSN
	read bool // the WAL was read to its end; otherwise lsn is a lower bound
}

// walSearch is a request to find the end of the WAL. known is the last observed position, and least is a lower bound.
type walSearch struct {
	data         string
	known, least pgstate.LSN
}

// walEndTimeout is longer than it takes to read all WAL between two checkpoints.
const walEndTimeout = 5 * scaled.Minute

// findWALEnd returns the end of the WAL of a server that does not respond, or zero while the search is running. Until
// then the other members wait, because this one may be ahead (rule race.wait_better).
func (ob *observer) findWALEnd(data string, known, least pgstate.LSN) pgstate.LSN {
	if ob.walEnd.lsn != 0 && ob.walEnd.data == data {
		return ob.walEnd.lsn
	}
	ob.search = &walSearch{data, known, least}
	return 0
}

// searchWAL starts the search for the end of the WAL if one was requested.
func (ob *observer) searchWAL() {
	s, since := ob.search, ob.facts.Local.Since
	if s == nil {
		return
	}
	ob.search = nil
	ob.steps.once(&ob.steps.searchWAL, walEndTimeout, func(ctx context.Context) error {
		end, err := ob.server.WALEnd(ctx, s.known)
		if ob.facts.Local.Since == since || ob.facts.Local.Signal { // otherwise the server may have written more
			// record even a failure, because other members are waiting
			ob.walEnd = walEnd{s.data, max(end, s.least), err == nil}
		}
		ob.ObserveSoon()
		return err
	})
}

// readPosition determines a standby's WAL position. After a start, a standby accepts sessions while it replays the WAL
// that it had received earlier. Its position is unknown until that replay ends, and an election needs the positions of
// enough members. The replay has ended when it reaches the end of the WAL on disk. postgres.ReadAll alone cannot detect
// this if restore_command takes longer than wal_retrieve_retry_interval, because the startup process then never waits
// between attempts.
func (ob *observer) readPosition(o *postgres.Observation, l *election.Local) {
	end := ob.walEnd
	known := end.read && end.data == l.DataID && l.DataID != ""
	if o.ReadAll() || known && o.ReplayLSN >= end.lsn {
		ob.readAll = o.Incarnation()
	}
	switch {
	case ob.readAll == o.Incarnation():
		l.LSN = max(o.ReceiveLSN, o.ReplayLSN)
		ob.walEnd = walEnd{}
	case l.DataID != "" && !known:
		ob.walEnd = walEnd{} // search again
		ob.findWALEnd(l.DataID, o.ReplayLSN, o.ReplayLSN)
		fallthrough
	default:
		l.WALEnd = end.lsn
	}
}
