package restapi

import (
	"net/http"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// A voter sends its leader a heartbeat request several times per second. The response carries a timestamp, which the
// voter echoes in its next request. That proves to the leader, on its own clock, that the voter had not voted at that
// time, however long either message was delayed (docs/development/proofs.md, hazard 12).

// maxHeartbeatName limits the sender's name. A request with a longer one gets a response but is not recorded.
const maxHeartbeatName = 255

// getHeartbeat records a voter's confirmation, and responds when the next one is due. Like a health check, it does not
// call the agent's operations.
func (s *Server) getHeartbeat(w http.ResponseWriter, r *http.Request) {
	q, ok := api.ParseHeartbeatQuery(r.URL.RawQuery)
	if age := s.node.Now() - q.Echo; ok && q.Echo > 0 && age >= 0 {
		validSender := q.From != "" && len(q.From) <= maxHeartbeatName
		if s.heartbeats != nil && validSender && q.Revision > 0 {
			s.heartbeats.Heartbeat(q.From, q.Revision, q.Echo)
		}
		// Responding at multiples of the interval wakes the agent once for all voters.
		interval := min(max(q.Interval, 1), maxCheckWait)
		wait.Sleep(r.Context(), interval-q.Echo%interval-age)
	}
	until := s.node.LeaderUntil()
	now := s.node.Now()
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
