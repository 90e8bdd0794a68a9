package member

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// receiverAge is how long a WAL receiver must report "streaming" before that is trusted. PostgreSQL reports it as
	// soon as the connection is made, before the source is known to have the requested WAL.
	receiverAge = 50 * time.Millisecond
	// receiverAgain replaces receiverAge for a receiver that has stopped streaming before. A source on an older
	// timeline sends the end of that timeline several times a second, always to the same receiver process.
	receiverAgain = 500 * time.Millisecond
)

// receiver tracks the WAL receiver across observations.
type receiver struct {
	pid   int
	since election.Instant // first of the consecutive observations in which it streamed, or zero
	again bool             // it has stopped streaming before
}

// observe reports whether the standby is streaming.
func (r *receiver) observe(w *postgres.WalReceiver, now election.Instant) bool {
	if w == nil {
		*r = receiver{}
		return false
	}
	if r.pid != w.PID {
		*r = receiver{pid: w.PID}
	}
	if w.Status != "streaming" {
		r.again = r.again || r.since != 0
		r.since = 0
		return false
	}
	if r.since == 0 {
		r.since = now
	}
	age := receiverAge
	if r.again {
		age = receiverAgain
	}
	return now-r.since >= age
}

// catchUp tracks whether one run of a standby has received all the WAL that its upstream had when it connected.
type catchUp struct {
	run    postgres.Incarnation
	target pgstate.LSN
}

// observe returns election.Local.Restarted. first is true for an agent's first observation. That agent has missed the
// server's start, and relies on the server having received WAL as recent as any that it has replayed.
func (c *catchUp) observe(o *postgres.Observation, streaming, first bool) (restarted bool) {
	if run := o.Incarnation(); c.run != run {
		*c = catchUp{run: run, target: ^pgstate.LSN(0)}
	}
	switch {
	case first && o.ReceiveLSN >= o.ReplayLSN:
		c.target = 0
	case streaming && o.WalReceiver.LatestEndLSN != 0: // zero until the first message
		c.target = min(c.target, o.WalReceiver.LatestEndLSN)
	}
	return max(o.ReceiveLSN, o.ReplayLSN) < c.target
}
