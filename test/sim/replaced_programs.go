package sim

import "github.com/pgha/pgha/internal/election"

// checkLibraries returns what the agent's checks find on a standby whose programs may have been replaced.
func (s *server) checkLibraries() (libraries election.Libraries, failure election.StreamFailure) {
	if !s.replaced || s.state != srvStandby {
		return libraries, failure
	}
	upstream := s.w.node(s.upstream)
	if s.stream == nil && s.replayed >= s.disk().end() && s.n.reads(upstream) && upstream.disk.end() >= s.replayed {
		failure = election.StreamFailure{Since: s.n.now(), CheckedAt: s.n.now()}
	}
	return election.Libraries{Replaced: true, Receiver: "undefined symbol"}, failure
}
