package lease

import (
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// FencerAction is the fencer request that must succeed before a new proof takes effect.
type FencerAction uint8

// Fencer actions.
const (
	// Refused means that the proof does not count. A member whose fencer is missing or stalled cannot lead, so its
	// leader lease must expire. A proof is also refused if the key has since been rewritten, possibly under another
	// lease.
	Refused FencerAction = iota
	// Nothing means that the fencer is not armed yet, so the server cannot be writable.
	Nothing
	// Renew sends the new deadline.
	Renew
	// ArmAgain rearms a fencer whose deadline passed during a pause while the leader lease remained valid.
	ArmAgain
)

// Extend returns the fencer request that must succeed before a new proof extends the leader lease.
func (sm StateMachine) Extend(own election.LeaderLease, f election.Fencer, paused bool) FencerAction {
	switch {
	case sm.Armed == 0 && f.Alive:
		return Nothing
	case sm.Armed == 0:
		return Refused
	case sm.Leadership.Held() && (sm.Leadership.Revision != own.Revision || sm.Leadership.TTL < own.TTL):
		return Refused
	case f.Alive && !f.Armed && paused && sm.Keeps(own.Revision): // a release disarms it deliberately
		return ArmAgain
	default:
		return Renew
	}
}

// FindArmed recovers the arm number if the fencer accepted an arm request for the leader lease but responded too late.
func (sm *StateMachine) FindArmed(f election.Fencer) {
	if f.Armed && f.Revision == sm.Leadership.Revision && f.Lease == sm.Leadership.Lease {
		sm.Armed = f.Arm
	}
}

// Ready reports whether the fencer is armed for the leader lease, so that a server may start under it. If it is not,
// the caller must arm it. An error means that it must not be armed.
func (sm StateMachine) Ready(f election.Fencer) (bool, error) {
	switch {
	case !sm.Leadership.Held():
		return false, errors.New("no leader lease")
	case sm.ReleasePending(sm.Leadership.Revision):
		return false, errors.New("a request to release the leader key has an unknown outcome")
	default:
		return sm.FencerHolds(f), nil
	}
}

// FencerHolds reports whether the fencer is known to be armed for the leader lease.
func (sm StateMachine) FencerHolds(f election.Fencer) bool {
	sameArming := sm.Armed != 0 && f.Arm == sm.Armed
	return f.Alive && f.Armed && sameArming
}

// MayExchange reports whether the fencer's state allows replacing the lease. A fencer that is not known to be armed may
// still process a delayed request with a deadline derived from the current lease, so the key must stay attached to that
// lease (docs/development/proofs.md, hazard 22).
func (sm StateMachine) MayExchange(f election.Fencer) bool {
	return !sm.Leader().Held() || sm.FencerHolds(f)
}

// Shorten reports whether the fencer must be rearmed before the leader key moves to a lease with the given deadline. A
// renewal never moves a deadline earlier. Without a new arm number, the server could keep writing past the end of the
// new lease if the agent died.
func (sm StateMachine) Shorten(f election.Fencer, until election.Instant) (bool, error) {
	if !sm.FencerHolds(f) {
		return false, errors.New("the fencer is not known to be armed for this leader lease")
	}
	return f.Until > until, nil
}

// HoldOff returns the deadline that keeps the fencer from killing the server of a paused cluster, or zero if none is
// needed. A paused primary keeps running without the store (row H-181); the single-writer guarantee P1 is then the
// operator's responsibility.
func (sm StateMachine) HoldOff(f election.Fencer, e Env) election.Instant {
	disarmed := sm.Armed == 0 || f.Alive && !f.Armed
	switch {
	case disarmed || !e.Paused,
		sm.Leadership.Held() && e.Now < sm.Leadership.DemoteAt(e.Margin):
		return 0
	default:
		return e.Now + e.TTL
	}
}

// minFencerTimeout is the lower bound of FencerTimeout.
const minFencerTimeout = 300 * time.Millisecond

// FencerTimeout returns how long a renewal waits for the fencer.
func FencerTimeout(own election.LeaderLease) time.Duration { return max(own.TTL/6, minFencerTimeout) }
