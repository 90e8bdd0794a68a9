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

// A voter sends its leader a heartbeat request several times per second. The response carries a timestamp, which the
// voter echoes in its next request together with the round-trip time. From these the leader computes, on its own clock,
// when the voter sent the last request that got a response. It reports itself as the leader only while its voters
// cannot have timed out (docs/concepts/safety.md, hazard 12). A delayed request can only make that time earlier, never later.

// Limits of a heartbeat. A request outside them gets a response but is not recorded.
const (
	maxHeartbeatName = 255
	maxHeartbeatRTT  = time.Minute
)

// HeartbeatPath is the heartbeat endpoint. Its parameters are those of HeartbeatQuery.
const HeartbeatPath = "/pgha/heartbeat"

// HeartbeatQuery holds the parameters of a heartbeat request.
type HeartbeatQuery struct {
	From string // the sending member
	// Revision is the revision of the leader key that the sender assumes the receiver holds.
	Revision int64
	// Echo is the timestamp of the last response, or zero if there was none. RTT is the round-trip time of that
	// exchange.
	Echo, RTT election.Instant
}

// Encode returns q as a URL query string.
func (q HeartbeatQuery) Encode() string {
	text := fmt.Sprintf("from=%s&for=%d", url.QueryEscape(q.From), q.Revision)
	if q.Echo > 0 {
		text += fmt.Sprintf("&echo=%d&rtt=%d", q.Echo, q.RTT)
	}
	return text
}

// parseHeartbeatQuery is the inverse of Encode.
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
	q.Revision, q.Echo, q.RTT = number("for"), election.Instant(number("echo")), election.Instant(number("rtt"))
	return q, err == nil
}

// sentAt returns when the voter sent the last request that got a response. The values are validated
// against the clock.
func (q HeartbeatQuery) sentAt(now election.Instant) (election.Instant, bool) {
	sentAt := q.Echo - q.RTT
	validSender := q.From != "" && len(q.From) <= maxHeartbeatName && q.Revision > 0
	validEcho := q.Echo > 0 && q.Echo <= now && sentAt > 0
	validRTT := q.RTT >= 0 && q.RTT <= maxHeartbeatRTT
	ok := validSender && validEcho && validRTT
	return sentAt, ok
}

// getHeartbeat responds to a voter. Like a health check, it does not block or call the agent's operations, and
// it is called more often.
func (s *Server) getHeartbeat(w http.ResponseWriter, r *http.Request) {
	until := s.node.LeaderUntil()
	now := s.node.Now()
	if s.heartbeats != nil {
		if q, ok := parseHeartbeatQuery(r.URL.RawQuery); ok {
			if sentAt, ok := q.sentAt(now); ok {
				s.heartbeats.Heartbeat(q.From, q.Revision, sentAt)
				if q.RTT >= election.SlowHeartbeat {
					s.slowAt.Store(int64(now))
				}
			}
		}
	}
	st := s.node.State()
	status := http.StatusOK
	if st.Resigned { // the voters take over even if the release of the key is blocked
		status = http.StatusServiceUnavailable
	}
	s.writeJSON(w, status, heartbeat{now, st.LeaderRevision, st.Epoch, st.Server.Role, now < until, st.LostLeader})
}

// heartbeat is the response body: the timestamp, the leader epoch of this agent's lease, and its view of the leader.
type heartbeat struct {
	At         election.Instant `json:"at"`
	Revision   int64            `json:"revision"`
	Epoch      uint64           `json:"epoch"`
	Role       string           `json:"role"`
	Leader     bool             `json:"leader"`
	LostLeader int64            `json:"lost_leader,omitempty"`
}
