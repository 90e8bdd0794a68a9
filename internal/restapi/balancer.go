package restapi

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
)

// A health check with the parameter wait and HAProxy's state header ("http-check send-state") is a long poll: the
// response is held until it differs from the state that HAProxy has, so a role change reaches HAProxy without a polling
// delay. Such a check also returns 404 for a server that should keep its sessions but get no new ones. Unlike
// Patroni's checks, it avoids a standby whose data is not current.

const (
	// balancerStateHeader is sent by HAProxy, for example "UP; address=…; name=primary/a; weight=1/1; scur=3/3;
	// qcur=0".
	balancerStateHeader = "X-Haproxy-Server-State"
	// timeoutsHeader reports ttl and pgha.failover_timeout to pgha.lua, in milliseconds.
	timeoutsHeader = "Pgha-Timeouts"
	// maxCheckWait limits the parameters wait and period. It must stay below drainTimeout.
	maxCheckWait = time.Second
	// standInPollInterval is how often a held check is reevaluated if changes of the state are not signaled.
	standInPollInterval = 20 * time.Millisecond
	// balancerExpiry is how long after its last check a load balancer is assumed to be gone.
	balancerExpiry = 2 * time.Second
	// maxBalancers and maxBalancersPerSource bound what clients without credentials can make the agent remember.
	maxBalancers          = 256
	maxBalancersPerSource = 16
)

// balancerCheck is what a load balancer has sent with a held check.
type balancerCheck struct {
	id       balancerID
	wait     time.Duration
	period   time.Duration // see hold; zero if it is not given
	state    string        // UP, NOLB (no new connections) or DOWN
	sessions int           // that the load balancer has on this server
}

// balancerID identifies one backend of one load balancer.
type balancerID struct {
	source netip.Addr
	name   string
}

// parseBalancerCheck returns false for an ordinary health check.
func parseBalancerCheck(r *http.Request, q query) (c balancerCheck, ok bool) {
	text, given := q.get("wait")
	header := r.Header.Get(balancerStateHeader)
	if !given || header == "" {
		return c, false
	}
	period, _ := q.get("period")
	c.wait, c.period, c.id.source = checkDuration(text), checkDuration(period), admission.SourceOf(r.RemoteAddr)
	state, fields, _ := strings.Cut(header, ";")
	c.state, _, _ = strings.Cut(state, " ") // "UP 1/2" is still up
	for field := range strings.SplitSeq(fields, ";") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(field), "="); name {
		case "name", "node":
			c.id.name = strings.Clone(clip(c.id.name + " " + value))
		case "scur":
			own, _, _ := strings.Cut(value, "/")
			c.sessions, _ = strconv.Atoi(own) // zero if malformed
		}
	}
	return c, true
}

// checkDuration parses a parameter of a held check. It returns zero for one that is malformed.
func checkDuration(text string) time.Duration {
	d, _ := time.ParseDuration(text)
	return max(0, min(d, maxCheckWait))
}

// hold returns how long the check is held if nothing changes. With a period, it ends at a multiple of that on the wall
// clock. The checks of all backends and load balancers then end and begin together, and share their wake-ups.
//
// Only the check of a server that is down and has no sessions may last longer than wait for that, because a timeout
// would change nothing. Any other check has a shorter hold, or is left to drift until it reaches the tick.
func (c balancerCheck) hold() time.Duration {
	if c.period == 0 {
		return c.wait
	}
	tick := wait.UntilTick(c.period)
	if c.state == "DOWN" && c.sessions <= 0 {
		return tick
	}
	return min(tick, c.wait)
}

// unchangedBy reports whether a response with this status would leave the load balancer's state as it is.
func (c balancerCheck) unchangedBy(code int) bool {
	switch c.state {
	case "UP":
		return code == http.StatusOK
	case "NOLB":
		return code == http.StatusNotFound
	}
	return code != http.StatusOK
}

// balancerCode returns the status of a held check.
func (m snapshot) balancerCode(path string, q query, c balancerCheck, draining bool) int {
	ok := m.healthy(path, q)
	if m.Server.Role == api.RoleReplica && !m.leader {
		ok, draining = ok && m.Freshness != api.Stale, draining || m.Freshness == api.Lagging
	}
	inUse := c.state == "UP" || c.sessions > 0
	switch {
	case ok && !draining:
		return http.StatusOK
	case ok, inUse && m.LeaderRevision != 0: // neither a late heartbeat nor a promotion needs to end sessions
		return http.StatusNotFound
	}
	return http.StatusServiceUnavailable
}

// reportTimeouts adds timeoutsHeader to the response to a held check, unless the settings have not been loaded.
func (m snapshot) reportTimeouts(h http.Header) {
	if ttl, failover := m.TTL.Milliseconds(), m.FailoverTimeout.Milliseconds(); ttl > 0 && failover > 0 {
		h.Set(timeoutsHeader, fmt.Sprintf("ttl=%d failover_timeout=%d", ttl, failover))
	}
}

// holdCheck evaluates a health check until the result is news to the load balancer, or its wait has passed.
func (s *Server) holdCheck(r *http.Request, q query, c balancerCheck) (m snapshot, code int) {
	s.balancers.record(c, c.state == "UP")
	if fromOwnHost(r) {
		s.balancers.local.Store(true)
	}
	deadline := time.Now().Add(c.hold())
	for r.Context().Err() == nil {
		draining, drainChanged := s.balancers.drainState()
		m = observe(s.node)
		code = m.balancerCode(r.URL.Path, q, c, draining)
		next := time.Until(deadline)
		switch {
		case code == http.StatusServiceUnavailable && s.roleUnknown(m):
			next = checkPollInterval
		case !c.unchangedBy(code) || next <= 0:
			s.balancers.record(c, code == http.StatusOK)
			return m, code
		case m.Superseded == nil:
			next = min(next, standInPollInterval)
		case m.leader: // the lease can run out without a new state
			next = min(next, m.leaderFor())
		case m.LeaderRevision != 0: // and a heartbeat can make it valid
			next = min(next, checkPollInterval)
		}
		select {
		case <-r.Context().Done():
		case <-m.Superseded:
		case <-drainChanged:
		case <-time.After(next):
		}
	}
	m = observe(s.node) // the server is stopping, or the client has gone
	draining, _ := s.balancers.drainState()
	return m, m.balancerCode(r.URL.Path, q, c, draining)
}

// fromOwnHost reports whether a request comes from a loopback address, or from the address that it was sent to.
func fromOwnHost(r *http.Request) bool {
	remote, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero value matches nothing
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return remote.Addr().IsLoopback() || ok && local.AddrPort().Addr().Unmap() == remote.Addr()
}

// HasLocalBalancer reports whether an HAProxy on this host has ever sent a held check.
func (s *Server) HasLocalBalancer() bool { return s.balancers.local.Load() }

// balancers remembers the load balancers that use this server, so that a planned stop can wait for them.
type balancers struct {
	local atomic.Bool // one of them runs on this host

	mu       sync.Mutex
	draining bool
	changed  chan struct{} // closed when draining changes
	users    map[balancerID]balancerUse
}

// balancerUse describes a load balancer that routes to this server or has sessions on it.
type balancerUse struct {
	seen time.Time
	// routing is true if it sends new connections here. stale is true if it did so after it counted the sessions.
	routing, stale bool
	sessions       int
}

func (b *balancers) record(c balancerCheck, routing bool) {
	use := balancerUse{seen: time.Now(), routing: routing, stale: c.state == "UP", sessions: c.sessions}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !use.routing && !use.stale && use.sessions <= 0 {
		delete(b.users, c.id)
		return
	}
	if _, known := b.users[c.id]; !known && !b.makeRoom(c.id.source) {
		return
	}
	if b.users == nil {
		b.users = map[balancerID]balancerUse{}
	}
	b.users[c.id] = use
}

// makeRoom removes the expired entries and reports whether source may add one. The caller must hold mu.
func (b *balancers) makeRoom(source netip.Addr) bool {
	own := 0
	for id, use := range b.users {
		if time.Since(use.seen) > balancerExpiry {
			delete(b.users, id)
		} else if id.source == source {
			own++
		}
	}
	return own < maxBalancersPerSource && len(b.users) < maxBalancers
}

func (b *balancers) drainState() (draining bool, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.changed == nil {
		b.changed = make(chan struct{})
	}
	return b.draining, b.changed
}

// SetDraining makes load balancers with held checks send no new connections to this server, or ends that. Their
// sessions continue, and ordinary health checks are not affected.
func (s *Server) SetDraining(draining bool) {
	b := &s.balancers
	b.mu.Lock()
	defer b.mu.Unlock()
	b.draining = draining
	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}

// BalancerUsage returns the sum of the recent held checks.
func (s *Server) BalancerUsage() api.BalancerUsage {
	b, sum := &s.balancers, api.BalancerUsage{Counted: true}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, use := range b.users {
		if time.Since(use.seen) <= balancerExpiry {
			sum.Routing = sum.Routing || use.routing
			sum.Counted = sum.Counted && !use.routing && !use.stale
			sum.Sessions += max(0, use.sessions)
		}
	}
	return sum
}

// AwaitBalancers waits until done accepts the usage or ctx ends, and returns the last usage.
func (s *Server) AwaitBalancers(ctx context.Context, done func(api.BalancerUsage) bool) api.BalancerUsage {
	for {
		usage := s.BalancerUsage()
		if done(usage) || ctx.Err() != nil {
			return usage
		}
		wait.Sleep(ctx, checkPollInterval)
	}
}

// defaultWeightLag is the lag in bytes at which a replica has the lowest weight, unless the request names another.
const defaultWeightLag = 16 << 20

// weight returns a percentage that falls in steps of ten with the lag, so that the usual small lag changes nothing. It
// is at least 1, because only the health check may exclude a replica.
func (m snapshot) weight(q query) uint64 {
	limit, ok := q.bytes("lag")
	if !ok || limit <= 0 {
		limit = defaultWeightLag
	}
	if m.Server.Role != api.RoleReplica || !m.running() {
		return 100 // the health check excludes it, and it should return with its full weight
	}
	steps := pgstate.Behind(m.leaderPosition(), m.Server.Replayed) / max(1, uint64(limit)/10)
	return max(1, 100-10*min(steps, 10))
}

// getWeight responds to HAProxy's agent check, which expects one line of text and no HTTP header.
func (s *Server) getWeight(w http.ResponseWriter, r *http.Request) {
	line := fmt.Sprintf("%d%%\n", observe(s.node).weight(parseQuery(r)))
	if r.ProtoAtLeast(1, 1) { // a person with curl
		s.write(w, http.StatusOK, "text/plain", []byte(line))
		return
	}
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return // HAProxy ignores a response without a weight
	}
	_ = conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, _ = conn.Write([]byte(line)) // as in write
	_ = conn.Close()
}
