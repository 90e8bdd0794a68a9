package restapi

import (
	"context"
	"net/http"
	"strconv"
	"time"
)

// failsafeTimeout bounds the response to a primary in failsafe mode. Patroni times out after two seconds, so a later
// promise would be useless.
const failsafeTimeout = 1500 * time.Millisecond

// failsafe handles POST /failsafe (row R-110). It is separate from other changes because the response has an extra
// header and because it must not count against maxOperations: a slow restart must not make this member reject its
// primary.
func (s *Server) failsafe(w http.ResponseWriter, r *http.Request) {
	received := s.node.Now()
	body, failure := readObject(w, r, requiredObject, s.settings.Load().MaxBody)
	if failure != nil {
		s.writeReply(w, *failure)
		return
	}
	req, failure := parseFailsafe(body, received)
	if failure != nil {
		s.writeReply(w, *failure)
		return
	}
	ctx, cancel := context.WithTimeout(s.base, failsafeTimeout)
	defer cancel()
	reply, lsn := s.node.Failsafe(ctx, req)
	if lsn > 0 {
		w.Header().Set("lsn", strconv.FormatUint(uint64(lsn), 10))
	}
	s.writeReply(w, reply)
}
