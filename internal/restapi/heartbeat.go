package restapi

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// A voter asks its leader several times a second whether it is there. The answer bears a stamp, and
// the voter's next question brings it back together with the time that the round trip took. So the
// leader learns, on its own clock, when the question was asked that this voter last heard an answer
// to; it can then say that it is the leader only while its voters can not have lost it (docs/safety.md,
// hole 12). A question that was long on its way makes that moment older, never younger.

// Bounds of a heartbeat. What lies outside is answered, but counts for nothing.
const (
	maxHeartbeatName = 255
	maxHeartbeatTrip = time.Minute
)

// HeartbeatPath is where heartbeats are asked for, with the parameters of HeartbeatQuery.
const HeartbeatPath = "/pgha/heartbeat"

// HeartbeatQuery is what a voter says in a question.
type HeartbeatQuery struct {
	From string // the member that asks
	// Revision of the leader key that it asks the holder of.
	Revision int64
	// Echo is the stamp of the last answer, and Trip how long the question and that answer took. A zero
	// Echo: no answer yet.
	Echo, Trip election.Instant
}

// Encode writes the parameters of a request.
func (q HeartbeatQuery) Encode() string {
	text := fmt.Sprintf("from=%s&for=%d", url.QueryEscape(q.From), q.Revision)
	if q.Echo > 0 {
		text += fmt.Sprintf("&echo=%d&trip=%d", q.Echo, q.Trip)
	}
	return text
}

// parseHeartbeatQuery reads it back.
func parseHeartbeatQuery(raw string) (q HeartbeatQuery, ok bool) {
	values, err := url.ParseQuery(raw)
	q.From = values.Get("from")
	number := func(name string) int64 {
		if !values.Has(name) {
			return 0
		}
		n, nerr := strconv.ParseInt(values.Get(name), 10, 64)
		err = errors.Join(err, nerr)
		return n
	}
	q.Revision, q.Echo, q.Trip = number("for"), election.Instant(number("echo")), election.Instant(number("trip"))
	return q, err == nil
}

// heard is the moment that the question was asked to which the voter last heard the answer. Anybody
// can send this, so it is held against the clock.
func (q HeartbeatQuery) heard(now election.Instant) (election.Instant, bool) {
	heard := q.Echo - q.Trip
	ok := q.From != "" && len(q.From) <= maxHeartbeatName && q.Revision > 0 &&
		q.Echo > 0 && q.Echo <= now && q.Trip >= 0 && q.Trip <= maxHeartbeatTrip && heard > 0
	return heard, ok
}

// getHeartbeat answers a voter. Like a health check it waits for nothing, asks nobody and needs no
// credentials, and it is asked more often than one.
func (s *Server) getHeartbeat(w http.ResponseWriter, r *http.Request) {
	until := s.node.LeaderUntil()
	now := s.node.Now()
	if s.heartbeats != nil {
		if q, ok := parseHeartbeatQuery(r.URL.RawQuery); ok {
			if heard, ok := q.heard(now); ok {
				s.heartbeats.Heartbeat(q.From, q.Revision, heard)
			}
		}
	}
	st := s.node.State()
	s.writeJSON(w, http.StatusOK, heartbeat{now, st.LeaderRevision, st.Epoch, st.Server.Role, now < until, st.LostLeader})
}

// heartbeat is the body: the stamp, which leader epoch this agent has a leader lease to, and what it knows.
type heartbeat struct {
	At         election.Instant `json:"at"`
	Revision   int64            `json:"revision"`
	Epoch      uint64           `json:"epoch"`
	Role       string           `json:"role"`
	Leader     bool             `json:"leader"`
	LostLeader int64            `json:"lost,omitempty"`
}
