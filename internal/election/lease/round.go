package lease

import (
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Env holds the inputs of a round that are not part of the StateMachine.
type Env struct {
	Now    election.Instant
	TTL    time.Duration // as configured
	Margin time.Duration // safety margin of the leader lease
	Paused bool
	// Bootstrapping is true while the bootstrap job is running.
	Bootstrapping bool
	// HasLeaderKey is true if the store showed a leader key attached to the current lease.
	HasLeaderKey bool
	// Winning is true while a leader key is being acquired under the current lease.
	Winning bool
}

// Request is the operation that a round performs.
type Request uint8

// Requests.
const (
	// Wait sends nothing. The leader lease has ended and the server is being fenced. Keeping the lease alive would
	// block failover indefinitely if the server cannot be proven down.
	Wait Request = iota
	// Grant requests a new lease.
	Grant
	// KeepAlive renews the lease.
	KeepAlive
	// ProveClaim renews the lease and then reads the bootstrap claim.
	ProveClaim
	// Prove renews the lease and then reads the leader key.
	Prove
	// DropClaim drops a bootstrap claim that was never used. No rule releases it, because it is not a leader key, so
	// the agent would otherwise never get a lease again.
	DropClaim
	// Abandon stops renewing a lease that carries a leader key that this agent does not own. The lease is left to
	// expire rather than revoked, because a server may still be running under it.
	Abandon
)

// Round describes one round: the request, its timeout and the delay until the next round.
type Round struct {
	Do          Request
	Lease       election.LeaseID
	LeaderLease election.LeaderLease
	Timeout     time.Duration
	// Interval is the delay after a success, and Retry the delay after a failure.
	Interval, Retry time.Duration
}

// Next starts a round.
func (sm *StateMachine) Next(e Env) Round {
	r := Round{
		Lease:       sm.Lease.ID,
		LeaderLease: sm.Leadership,
		Interval:    election.RenewInterval(e.TTL),
		Timeout:     GrantTimeout(e.TTL),
	}
	for _, ttl := range []time.Duration{sm.Lease.TTL, sm.Leadership.TTL} {
		if ttl > 0 { // use the granted TTL, which may differ from the configured one
			r.Interval = min(r.Interval, election.RenewInterval(ttl))
		}
	}
	r.Retry = max(r.Interval/8, 50*time.Millisecond)
	end := sm.Leadership.DemoteAt(e.Margin)
	// No server runs under a claim while the fencer is not armed, so a late renewal can still extend it.
	hasDeadline := !sm.Claim || sm.Armed != 0
	if sm.Leadership.Held() && hasDeadline {
		// Allow most of the remaining time, for a slow store. A single stalled endpoint does not use it up, because the
		// other endpoints are tried concurrently.
		r.Timeout = max((end-e.Now)*2/3, 100*time.Millisecond)
	}
	over := sm.Leadership.Held() && e.Now >= end
	switch {
	case r.Lease == 0:
		r.Do, r.Timeout = Grant, GrantTimeout(e.TTL)
	case over && sm.Claim && !e.Bootstrapping:
		r.Do = DropClaim
	case over && hasDeadline && !e.Paused:
		r.Do = Wait
	case sm.holdsForeignKey(e):
		r.Do = Abandon
		sm.Lease = Lease{}
	case sm.Claim:
		r.Do = ProveClaim
	case sm.Leadership.Held():
		r.Do = Prove
	default:
		r.Do = KeepAlive
	}
	return r
}

// holdsForeignKey reports whether a leader key that this agent has not won has been attached to the lease for too long.
// While such a lease is renewed, there is no leader and none can be elected. A key that was just won or handed over is
// adopted almost immediately; one that is not adopted within half the TTL never will be.
func (sm *StateMachine) holdsForeignKey(e Env) bool {
	switch {
	case sm.Leadership.Held() || !e.HasLeaderKey:
		sm.foreign = 0
		return false
	case sm.foreign == 0:
		sm.foreign = e.Now
	}
	if e.Now-sm.foreign < sm.Lease.TTL/2 || e.Winning {
		return false
	}
	sm.foreign = 0
	return true
}

// Response is the store's response to a keep-alive and to the read that follows it.
type Response struct {
	Sent election.Instant // taken just before the keep-alive was sent
	TTL  time.Duration
	Term uint64
	// Holds is true if the lease is alive and the key that was read is attached to it as this agent wrote it.
	Holds bool
	// Key is the revision of the leader key attached to the lease, regardless of its author. It is zero if there is
	// none or it was not read.
	Key int64
}

// Proven records the response to a successful round. It returns the leader lease that takes effect once the fencer has
// acknowledged its deadline. ok is false if the lease has been replaced since the round started.
func (sm *StateMachine) Proven(r Round, a Response) (own election.LeaderLease, ok bool) {
	if sm.Lease.ID != r.Lease {
		return election.LeaderLease{}, false
	}
	sm.KeptAlive(r.Lease, a)
	own = r.LeaderLease
	if own.Held() {
		own.Sent, own.TTL = a.Sent, min(a.TTL, own.TTL)
	}
	return own, true
}

// Promised returns the leader lease as extended by a failsafe round that started at sent and in which every member
// promised. It takes effect once the fencer has acknowledged its deadline. A lease that has entered its margin is never
// extended.
func (sm StateMachine) Promised(revision int64, sent election.Instant, e Env) (election.LeaderLease, error) {
	own := sm.Leader()
	switch {
	case !own.Held() || own.Revision != revision:
		return own, errors.New("the leader lease changed during the failsafe round")
	case e.Now >= own.DemoteAt(e.Margin):
		return own, errors.New("the leader lease has entered its safety margin")
	}
	own.Promised = max(own.Promised, sent)
	return own, nil
}

// KeptAlive records the response to a keep-alive.
func (sm *StateMachine) KeptAlive(id election.LeaseID, a Response) {
	if sm.Lease.ID == id {
		sm.Lease.Sent = a.Sent
		sm.Lease.TTL = a.TTL
		sm.Lease.Term = a.Term
	}
}

// GrantTimeout returns the timeout for a lease grant.
func GrantTimeout(ttl time.Duration) time.Duration { return max(ttl/3, time.Second) }

// Fresh reports whether the lease was granted or renewed recently enough to attach a leader key to it.
func (sm StateMachine) Fresh(now election.Instant) bool { return now-sm.Lease.Sent < sm.Lease.TTL/10 }

// NeedsNewTTL reports whether the lease was requested with a TTL other than the configured one. The granted TTL is not
// compared, because the store may enforce a minimum.
func (sm StateMachine) NeedsNewTTL(ttl time.Duration) bool {
	return sm.Lease.RequestedTTL != 0 && sm.Lease.RequestedTTL != ttl && !sm.Claim
}
