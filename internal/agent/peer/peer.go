// Package peer queries the other members: probes before a failover, failsafe promises, and heartbeats to the leader.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// ProbeTimeout limits one round of probes. If a third of the failover timeout is longer, as with distant members, that
// applies instead.
const ProbeTimeout = 300 * time.Millisecond

// patroniProbeTimeout applies when the last leader was a Patroni member. It equals Patroni's own timeout (row H-024).
// The lease is checked concurrently.
const patroniProbeTimeout = 2 * time.Second

// errMoved marks a response from a different member at a former member's address.
var errMoved = errors.New("another member responds at this address")

// Peers implements member.Peers over the REST API of the other members.
type Peers struct {
	*journal.Tracker
	Client    Requester
	Heartbeat *LeaderHeartbeat
	Scope     string
	// View returns the current view. UnresponsiveLeader returns the name of a leader that has missed its heartbeats, or
	// "".
	View               func() *election.View
	UnresponsiveLeader func() string
	// FailsafeCall builds the request for promises. Promised receives the responses.
	FailsafeCall func(v *election.View, round uint64) api.FailsafeRequest
	Promised     func([]client.FailsafeResult)
	// ShutDown is called when the local server has shut down for a handover.
	ShutDown func()

	mu sync.Mutex
	// unfencedAt is the start of the vacancy for which an unfenced Patroni primary was last reported.
	unfencedAt election.Instant
	// eligibility caches the last responses of members that will soon be eligible.
	eligibility member.EligibilityCache
}

var _ member.Peers = (*Peers)(nil)

// Requester is the part of client.Client that Peers uses.
type Requester interface {
	Peer(ctx context.Context, t client.Target) (api.Status, error)
	ProbeAll(ctx context.Context, targets []client.Target, timeout time.Duration) []client.Probe
	FailsafeAll(
		ctx context.Context, targets []client.Target, call api.FailsafeRequest, timeout time.Duration,
	) []client.FailsafeResult
	CaughtUp(
		ctx context.Context, t client.Target, lsn pgstate.LSN, wait time.Duration,
	) (received pgstate.LSN, ok bool, err error)
}

// Probe queries the other members in parallel. It skips a leader that has just missed its heartbeats, which would only
// cost the full timeout, unless a voter has restarted. A former Patroni leader is probed even without its keys, because
// its loop may hang while its server accepts writes.
func (p *Peers) Probe(ctx context.Context, others []election.Member) []election.Probe {
	v := p.View()
	limit := max(ProbeTimeout, v.Policy.Sync.FailoverTimeout/3)
	present := v.Store.Cluster.Members
	gap := v.Store.Vacancy
	if gap.Patroni != "" {
		limit = patroniProbeTimeout
	}
	var targets []client.Target
	var gone election.Member // a Patroni whose keys are gone
	unresponsive := p.UnresponsiveLeader()
	if slices.ContainsFunc(v.Store.Cluster.Votes, func(vote election.Vote) bool { return vote.Restarted }) {
		unresponsive = "" // the failover waits for its WAL position, and it fails heartbeats after its own restart
	}
	for _, m := range others {
		if m.Name != unresponsive && m.APIURL != "" {
			targets = append(targets, client.To(m))
		}
	}
	here := func(name string) bool {
		return slices.ContainsFunc(present, func(m election.Member) bool { return m.Name == name })
	}
	if i := slices.IndexFunc(others, func(m election.Member) bool { return m.Name == gap.Patroni }); i >= 0 &&
		!here(gap.Patroni) {
		gone = others[i]
	}
	var responses []election.Probe
	probes := p.Client.ProbeAll(ctx, targets, limit)
	for _, got := range probes {
		if name := got.Target.Name; !here(name) && name != gone.Name &&
			(got.Status.Patroni.Name != name || got.Status.Patroni.Scope != p.Scope) {
			got.Err = errors.Join(got.Err, errMoved)
		}
		responses = append(responses, probeOf(got))
	}
	p.mu.Lock()
	if p.eligibility == nil {
		p.eligibility = member.EligibilityCache{}
	}
	p.eligibility.Update(gap.Since, responses, func(i int) bool { return probes[i].Err == nil })
	led, _ := election.Probes{Responses: responses}.Response(gone.Name)
	report := led.Responded && led.Role == pgstate.RolePrimary && p.unfencedAt != gap.Since
	if report {
		p.unfencedAt = gap.Since
	}
	p.mu.Unlock()
	if report {
		p.ReportEvent("patroni.writes_on", problem.New(problem.PatroniPrimaryNotFenced,
			"Patroni on %s has lost its lease, but its server still accepts writes, so no other member can be promoted",
			gone.Name).
			WithRemedy("if this persists, stop Patroni and PostgreSQL there (%s)", gone.APIURL))
	}
	return responses
}

func probeOf(p client.Probe) election.Probe {
	out := election.Probe{Name: p.Target.Name, Responded: p.Reachable()}
	if p.Err == nil {
		out.Pending = election.PendingCandidate(p.Status.Pgha.Pending)
	}
	s := p.Status
	if !out.Responded {
		stoppedPatroni := p.Err == nil && s.Pgha.Version == "" && s.State == election.StateStopped
		if stoppedPatroni && (s.Role == "demoted" || s.Role == api.RoleReplica) {
			out.Role = pgstate.RoleStandby
		}
		return out
	}
	out.Timeline, out.WatchdogFailed = s.Timeline, s.WatchdogFailed
	tags := dcs.DecodeTags(s.Tags)
	out.NoFailover, out.Priority = tags.NoFailover, tags.FailoverPriority
	if s.Role == "primary" {
		out.Role, out.LSN = pgstate.RolePrimary, s.Xlog.Location
	} else {
		out.Role, out.LSN = pgstate.RoleStandby, max(s.Xlog.Received, s.Xlog.Replayed)
		if s.Pgha.ReplayingWAL {
			out.LSN = 0 // not known yet
		}
	}
	out.Streaming = s.ReplicationState == "streaming"
	out.Lost = s.Pgha.LostLeader
	return out
}

// Limits of a stopped leader's wait for its successor to receive all WAL. caughtUpTimeout applies without progress.
// catchUpTotalTimeout applies regardless, because a restart of the old primary ends the outage too.
const (
	caughtUpTimeout     = 5 * time.Second
	catchUpTotalTimeout = scaled.Minute
)

// Candidate returns an error if m does not respond or is not eligible. It is called before anything is changed.
func (p *Peers) Candidate(ctx context.Context, m election.Member, manual bool) error {
	ctx, cancel := context.WithTimeout(ctx, 4*ProbeTimeout)
	defer cancel()
	s, err := p.Client.Peer(ctx, client.To(m))
	if err != nil {
		return fmt.Errorf("candidate %s does not respond: %w", m.Name, err)
	}
	return election.CheckCandidate(m.Name, s.AsCandidate(), manual)
}

// Replayed returns the current replay position of the standby m.
func (p *Peers) Replayed(ctx context.Context, m election.Member) (pgstate.LSN, error) {
	ctx, cancel := context.WithTimeout(ctx, 4*ProbeTimeout)
	defer cancel()
	s, err := p.Client.Peer(ctx, client.To(m))
	if err == nil && s.Xlog.Replayed == 0 {
		err = errors.New("its server is not a running standby")
	}
	return s.Xlog.Replayed, err
}

// CaughtUp waits until m has received the WAL up to end, after the local server has shut down.
func (p *Peers) CaughtUp(ctx context.Context, m election.Member, end pgstate.LSN) error {
	p.ShutDown()
	ctx, cancel := context.WithTimeout(ctx, catchUpTotalTimeout)
	defer cancel()
	var before pgstate.LSN
	for wait := caughtUpTimeout / 5; ; wait = caughtUpTimeout { // the first round only finds the position
		got, ok, err := p.awaitWAL(ctx, m, end, wait)
		switch {
		case ok:
			return nil
		case err != nil:
			return fmt.Errorf("candidate %s did not receive the shutdown checkpoint: %w", m.Name, err)
		case got <= before && wait == caughtUpTimeout:
			return fmt.Errorf("candidate %s received WAL only up to %s, but the shutdown checkpoint ends at %s",
				m.Name, got, end)
		}
		before = got
	}
}

// awaitWAL waits for at most the given time until m has received the WAL up to end, and returns its position. It polls
// a Patroni member, and long-polls a pgha member, which responds early if it rejects the member credentials.
func (p *Peers) awaitWAL(
	ctx context.Context, m election.Member, end pgstate.LSN, timeout time.Duration,
) (got pgstate.LSN, ok bool, err error) {
	wctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	deadline, _ := wctx.Deadline()
	for {
		if m.IsPgha() {
			got, ok, err = p.Client.CaughtUp(ctx, client.To(m), end, time.Until(deadline))
			if ok || err != nil {
				return got, ok, err
			}
		} else if s, err := p.Client.Peer(wctx, client.To(m)); err == nil {
			got = max(s.Xlog.Received, s.Xlog.Replayed)
		}
		if got >= end || !wait.Sleep(wctx, 50*time.Millisecond) {
			return got, got >= end, ctx.Err()
		}
	}
}

// RequestPromises sends one round of requests to the failsafe members. It returns why a promise is missing, or "".
func (p *Peers) RequestPromises(
	ctx context.Context,
	v *election.View,
	round uint64,
	members []election.FailsafeMember,
	timeout time.Duration,
) string {
	var targets []client.Target
	for _, m := range members {
		if m.Name != v.Self.Name {
			targets = append(targets, client.Target{Name: m.Name, APIURL: m.APIURL})
		}
	}
	responses := p.Client.FailsafeAll(ctx, targets, p.FailsafeCall(v, round), timeout)
	p.Promised(responses)
	received := map[string]election.PromiseResponse{}
	for _, got := range responses {
		received[got.Name] = election.PromiseResponse{Promised: got.Accepted, Reason: got.Text, Err: got.Err}
	}
	return election.MissingPromise(v.Self.Name, members, received)
}

// maxHeartbeatTime limits one request.
const maxHeartbeatTime = 5 * time.Second

// LeaderHeartbeat sends heartbeats to the leader.
type LeaderHeartbeat struct {
	// pingAgent returns the timestamp in the response of the leader's agent.
	pingAgent func(ctx context.Context, t client.Target, h member.Heartbeat) (election.Instant, error)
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
	c.pingAgent = func(ctx context.Context, t client.Target, h member.Heartbeat) (election.Instant, error) {
		q := api.HeartbeatQuery{From: self, Echo: h.Echo, Interval: h.Interval}
		if h.Confirms {
			q.Revision = h.Revision
		}
		return heartbeats.Send(ctx, t, q)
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
		timestamp, err := c.pingAgent(ctx, client.To(to), h)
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
