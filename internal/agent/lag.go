package agent

import (
	"slices"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// maxMarks limits the memory of a standby that lags for a long time.
const maxMarks = 1024

// mark records when a position of the leader was first observed.
type mark struct {
	lsn pgstate.LSN
	at  election.Instant
}

// lagClock converts lag in bytes to lag in seconds with the local clock alone. The usual formula, the age of the last
// replayed commit, grows on an idle cluster and depends on the primary's clock.
type lagClock struct {
	marks []mark // positions that are not replayed yet, ascending
	// unwatched is the end of the WAL whose age is unknown, because the server or the agent was down. It is zero until
	// the leader's position is known again. backlog is the number of its bytes that are not replayed yet.
	unwatched pgstate.LSN
	backlog   uint64
}

// observe returns the lag of the local server, or nil unless it is a standby with a known position.
func (c *lagClock) observe(state *api.State) *api.Lag {
	s := state.Server
	if s.IsPrimary() {
		*c = lagClock{}
		return nil
	}
	if !s.Responding || s.Replayed == 0 {
		c.unwatched = 0
		return nil
	}
	end := max(state.View.LeaderOptime, s.LatestEnd, s.Received)
	if s.WaitsForWAL && end == s.Received {
		end = s.Replayed // an idle primary can take 15 s to flush the rest of its last record
	}
	if c.unwatched > end || c.unwatched == 0 && max(state.View.LeaderOptime, s.LatestEnd) != 0 {
		c.unwatched = end
	}
	c.backlog = pgstate.Behind(c.unwatched, s.Replayed)
	// A position beyond the end belongs to a former leader, and will never be replayed.
	c.marks = slices.DeleteFunc(c.marks, func(m mark) bool { return m.lsn <= s.Replayed || m.lsn > end })
	if end <= s.Replayed {
		return &api.Lag{}
	}
	if n := len(c.marks); n == 0 || c.marks[n-1].lsn < end {
		c.add(mark{end, s.ObservedAt})
	}
	return &api.Lag{Bytes: int64(end - s.Replayed), Seconds: (s.ObservedAt - c.marks[0].at).Seconds()}
}

// add appends m. When the list is full, it removes the mark whose neighbors are closest in time, which keeps the marks
// evenly spaced.
func (c *lagClock) add(m mark) {
	c.marks = append(c.marks, m)
	if len(c.marks) <= maxMarks {
		return
	}
	span := func(i int) election.Instant { return c.marks[i+1].at - c.marks[i-1].at }
	closest := 1
	for i := 2; i < len(c.marks)-1; i++ {
		if span(i) < span(closest) {
			closest = i
		}
	}
	c.marks = slices.Delete(c.marks, closest, closest+1)
}
