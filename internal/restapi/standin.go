package restapi

import (
	"context"
	"net"
	"net/http"
	"reflect"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
)

// StandIn is the view of a member whose agent has exited.
type StandIn interface {
	Observer
	HeartbeatObserver
	// Ping returns nil if PostgreSQL responds.
	Ping(ctx context.Context) error
}

// NewStandIn is like New for a server that responds only to health checks and heartbeats.
func NewStandIn(o Options, member StandIn, log *zap.Logger) (*Server, error) {
	s, err := New(o, struct {
		StandIn
		Operator // nil: serveStandIn never calls it
	}{StandIn: member}, nil, log)
	if err != nil {
		return nil, err
	}
	s.http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serveStandIn(w, r, member) })
	return s, nil
}

func (s *Server) serveStandIn(w http.ResponseWriter, r *http.Request, member StandIn) {
	w.Header().Set(api.StandInHeader, "true")
	first, get := segment(r.URL.Path), r.Method == http.MethodGet
	heartbeat := get && r.URL.Path == api.HeartbeatPath
	fromMember := heartbeat && s.Authorize(r, api.Member) == nil
	switch {
	case r.Method == http.MethodHead, r.Method == http.MethodOptions, get && isHealthCheck(first):
		s.serve(w, r)
	case get && first == "patroni" && (!s.LoginRequired() || s.Authorize(r, api.Member) == nil):
		status := observe(member).status()
		status.Xlog = api.Position{} // other members must not compare their WAL with an old position
		s.write(w, http.StatusOK, typeJSON, spaced(encodeStatus(status)))
		// Without an agent, the voters replace a server that does not respond. The stand-in must not prevent that.
		// Only members can cause the ping.
	case heartbeat && (!fromMember || member.Ping(r.Context()) == nil):
		s.serve(w, r)
	default:
		w.Header().Set(api.OutcomeHeader, string(api.OutcomeRefused))
		w.Header().Set("Retry-After", "1")
		s.writeText(w, http.StatusServiceUnavailable, "the agent is restarting")
	}
}

// isHealthCheck reports whether a GET request with this first path segment is a health check.
func isHealthCheck(segment string) bool {
	switch segment {
	case "patroni", "cluster", "history", "config", "failsafe", "metrics", "pgha":
		return false
	}
	return true
}

// Socket is a server's listening socket, with the options that another process needs to serve health checks on it.
type Socket struct {
	Listener *net.TCPListener // nil unless the server has exactly one address
	Options  Options
}

// Same reports whether s and other have the same listener and options.
func (s Socket) Same(other Socket) bool {
	return s.Listener == other.Listener && reflect.DeepEqual(s.Options, other.Options)
}

// Socket returns the current socket, which a reload may replace. The server remains its owner.
func (s *Server) Socket() Socket {
	s.mu.Lock()
	defer s.mu.Unlock()
	socket := Socket{Options: s.opts}
	// only changes need them
	socket.Options.Username = ""
	socket.Options.Password = ""
	socket.Options.Allowlist = nil
	for _, l := range s.listeners {
		if counting, ok := l.(*countingListener); ok && len(s.listeners) == 1 && len(s.opts.Listen) == 1 {
			socket.Listener, _ = counting.Listener.(*net.TCPListener)
		}
	}
	return socket
}

// drainTimeout is how long Drain waits for open connections. It exceeds the longest wait of a health check.
const drainTimeout = leaderWait + 200*time.Millisecond

// Drain is like Stop for a server whose socket another process serves too. It first responds on the connections that
// it has accepted, which Stop would close if their request has not been read yet.
func (s *Server) Drain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	s.mu.Lock()
	for _, l := range s.listeners {
		_ = l.Close() // only this process's descriptor
	}
	s.mu.Unlock()
	s.serving.Wait()
	for s.conns.len() > 0 && ctx.Err() == nil {
		s.http.SetKeepAlivesEnabled(false) // closes idle connections, whose clients reconnect
		time.Sleep(checkPollInterval)
	}
	_ = s.Stop(ctx) // only clients that are too slow are left
}
