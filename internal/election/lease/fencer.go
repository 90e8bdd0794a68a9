package lease

import (
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Order is what the fencer must be told before a new proof counts.
type Order uint8

// The orders.
const (
	// Refused: no proof counts. A member that has no fencer, or one that hangs, cannot come to lead: its leader lease must run
	// out. Nor does the proof of a key that was written anew since, under another lease perhaps.
	Refused Order = iota
	// Nothing: it is not armed yet, so nothing can be writable.
	Nothing
	// Renew: the new deadline.
	Renew
	// ArmAgain: its deadline passed during a pause, while the leader lease outlived it.
	ArmAgain
)

// Extend says what the fencer must be told before the leader lease counts from a new proof.
func (k Keeper) Extend(own election.Own, f election.Fencer, paused bool) Order {
	switch {
	case k.Armed == 0 && f.Alive:
		return Nothing
	case k.Armed == 0:
		return Refused
	case k.Own.Held() && (k.Own.Revision != own.Revision || k.Own.TTL < own.TTL):
		return Refused
	case f.Alive && !f.Armed && paused:
		return ArmAgain
	default:
		return Renew
	}
}

// FindArmed looks for a number that the fencer has taken for the leader lease although its answer came too late.
func (k *Keeper) FindArmed(f election.Fencer) {
	if f.Armed && f.Revision == k.Own.Revision && f.Lease == k.Own.Lease {
		k.Armed = f.Arm
	}
}

// Ready says whether the fencer holds the leader lease, so that a server may start under it; if not, it is to be armed.
// An error says why it must not be.
func (k Keeper) Ready(f election.Fencer) (bool, error) {
	switch {
	case !k.Own.Held():
		return false, errors.New("no leader lease")
	case k.MayGo(k.Own.Revision):
		return false, errors.New("it is not known yet whether the leader key was given away")
	default:
		return k.FencerHolds(f), nil
	}
}

// FencerHolds says that the fencer is known to hold the leader lease.
func (k Keeper) FencerHolds(f election.Fencer) bool {
	return f.Alive && f.Armed && k.Armed != 0 && f.Arm == k.Armed
}

// MayExchange says that the lease may be exchanged for another as far as the fencer goes. One that is not known to hold the
// leader lease may have been asked to, and hear only later of a deadline that the present lease gave: the key must hang on
// that lease until then (docs/safety.md, hole 22).
func (k Keeper) MayExchange(f election.Fencer) bool { return !k.Leader().Held() || k.FencerHolds(f) }

// Shorten says whether the fencer must be armed anew before the leader key moves to a lease that gives this deadline. A
// renewal never moves a deadline back: without a new number the fencer would let a server whose agent dies now write on
// beyond the end of the new lease.
func (k Keeper) Shorten(f election.Fencer, until election.Instant) (bool, error) {
	if !k.FencerHolds(f) {
		return false, errors.New("the fencer is not known to hold this leader lease")
	}
	return f.Until > until, nil
}

// HoldOff is until when a paused cluster's fencer must be held off its server, whatever the store says: a paused primary
// runs on without it (row H-181). Promise 1 rests on the operator then. Zero: nothing need be done.
func (k Keeper) HoldOff(f election.Fencer, e Env) election.Instant {
	switch {
	case k.Armed == 0 || !e.Paused || f.Alive && !f.Armed, k.Own.Held() && e.Now < k.Own.DemoteAt(e.Margin):
		return 0
	default:
		return e.Now + e.TTL
	}
}

// patience is the least time that a renewal waits for the fencer.
const patience = 300 * time.Millisecond

// Patience is how long a renewal waits for the fencer.
func Patience(own election.Own) time.Duration { return max(own.TTL/6, patience) }
