package peer

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// maxHeartbeatTime limits one request.
const maxHeartbeatTime = 5 * time.Second

// LeaderHeartbeat sends heartbeats to the leader.
type LeaderHeartbeat struct {
	// pingAgent returns the timestamp in the response of the leader's agent.
	pingAgent func(ctx context.Context, apiURL string, h member.Heartbeat) (election.Instant, error)
	// pingServer returns nil if the server at host:port sent any response. It calls accepted when it has connected.
	pingServer func(ctx context.Context, addr string, accepted func()) error
	// OnResponse is called for each response, however late. See member.Member.RecordHeartbeat.
	OnResponse func(revision int64, timestamp election.Instant)
	// accepted holds the addresses of the servers that have accepted a ping and not responded to it yet.
	accepted sync.Map
	// disowned is the revision of the leader key if the last request to the agent returned ErrNotLeading, and otherwise
	// zero. A late response of the server does not refute that.
	disowned atomic.Int64
}

// NewLeaderHeartbeat returns a LeaderHeartbeat that sends its requests through others, under the name self.
func NewLeaderHeartbeat(others *client.Client, self string) *LeaderHeartbeat {
	c := &LeaderHeartbeat{}
	if others == nil {
		return c
	}
	heartbeats := others.Heartbeats(maxHeartbeatTime)
	c.pingServer = func(ctx context.Context, addr string, accepted func()) error {
		return postgres.PingNotify(ctx, "tcp", addr, accepted)
	}
	c.pingAgent = func(ctx context.Context, apiURL string, h member.Heartbeat) (election.Instant, error) {
		q := restapi.HeartbeatQuery{From: self, Echo: h.Echo, Interval: h.Interval}
		if h.Confirms {
			q.Revision = h.Revision
		}
		return heartbeats.Send(ctx, apiURL, q)
	}
	return c
}

// SendHeartbeat implements member.Peers.
func (p *Peers) SendHeartbeat(ctx context.Context, to election.Member, h member.Heartbeat) election.HeartbeatResult {
	return p.Heartbeat.send(ctx, to, h)
}

// heartbeatResponse is the outcome of one request. timestamp is zero unless the agent responded.
type heartbeatResponse struct {
	timestamp election.Instant
	err       error
}

// send sends a request to the leader's agent. If that fails or is half an interval overdue, it also pings the leader's
// server.
//
// Heartbeats must not add to the load of a slow leader. A request therefore stays open after send has returned, because
// canceling it costs another TLS handshake.
func (c *LeaderHeartbeat) send(ctx context.Context, to election.Member, h member.Heartbeat) election.HeartbeatResult {
	responses := make(chan heartbeatResponse, 2)
	start := func(request func(context.Context) (election.Instant, error)) {
		go func() {
			ctx, cancel := context.WithTimeout(ctx, maxHeartbeatTime)
			defer cancel()
			timestamp, err := request(ctx)
			if err == nil && c.disowned.Load() != h.Revision {
				c.OnResponse(h.Revision, timestamp)
			}
			responses <- heartbeatResponse{timestamp, err}
		}()
	}
	start(func(ctx context.Context) (election.Instant, error) {
		timestamp, err := c.pingAgent(ctx, to.APIURL, h)
		if errors.Is(err, client.ErrNotLeading) {
			c.disowned.Store(h.Revision)
		} else if ctx.Err() == nil {
			c.disowned.Store(0)
		}
		return timestamp, err
	})
	pingServer := sync.OnceFunc(func() {
		start(func(ctx context.Context) (election.Instant, error) { return 0, c.pingOnce(ctx, to) })
	})
	overdue, timeout := time.NewTimer(h.Due+h.Interval/2), time.NewTimer(h.Due+h.Interval)
	defer overdue.Stop()
	defer timeout.Stop()
	failure := election.HeartbeatRefused
	for open := cap(responses); open > 0; pingServer() {
		select {
		case got := <-responses:
			open--
			switch {
			case got.err == nil && got.timestamp != 0:
				return election.HeartbeatAgent
			case got.err == nil:
				return election.HeartbeatServer
			case errors.Is(got.err, client.ErrNotLeading):
				return election.HeartbeatRefused
			case !errors.Is(got.err, syscall.ECONNREFUSED):
				failure = election.HeartbeatMissed
			}
		case <-overdue.C:
		case <-timeout.C:
			return election.HeartbeatMissed
		case <-ctx.Done():
			return election.HeartbeatMissed
		}
	}
	return failure
}

// pingOnce pings the leader's server, unless it has yet to respond to an earlier ping: it starts a process for each.
func (c *LeaderHeartbeat) pingOnce(ctx context.Context, leader election.Member) error {
	source, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	addr := net.JoinHostPort(source.Host, source.Port)
	if _, pending := c.accepted.Load(addr); pending {
		return errors.New("the server has not responded to the last ping")
	}
	defer c.accepted.CompareAndDelete(addr, &source)
	return c.pingServer(ctx, addr, func() { c.accepted.Store(addr, &source) })
}

// CheckNetwork implements member.NetworkCheck.
func CheckNetwork(ctx context.Context, m election.Member) error {
	source, err := postgres.ParseSource(m.Name, m.ConnURL)
	if err != nil {
		return err
	}
	return postgres.CheckNetwork(ctx, net.JoinHostPort(source.Host, source.Port), election.NetworkCheckInterval)
}
