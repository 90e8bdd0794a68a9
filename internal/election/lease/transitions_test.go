package lease_test

import (
	"testing"

	"github.com/pgha/pgha/internal/election/lease"
)

// The expiry of a lease may be reported after the next one was granted.
func TestExpired_IgnoresEarlierLease(t *testing.T) {
	t.Parallel()
	k := withLease()
	if k.Expired(6); k != withLease() || k.TTLOf(6) != 0 || k.TTLOf(7) != ttl {
		t.Errorf("after the end of an earlier lease: %+v", k)
	}
	k.Expired(7)
	if _, counts := k.Proven(lease.Round{Lease: 7}, lease.Response{Sent: began, TTL: ttl, Holds: true}); counts {
		t.Error("a late response counts for an expired lease")
	}
	if got := k.Next(at(began)).Do; got != lease.Grant {
		t.Errorf("request %d without a lease", got)
	}
}

// The server may still be writable. Only Drop ends a leader lease and returns the arm number to disarm.
func TestExpired_KeepsLeaderLease(t *testing.T) {
	t.Parallel()
	k := leading()
	if k.Expired(7); k.Leader() != leading().Leadership || k.Drop(false) != 3 {
		t.Errorf("state %+v", k)
	}
}

// The fencer may have been armed again before its response arrived.
func TestDisarmed_IgnoresEarlierArm(t *testing.T) {
	t.Parallel()
	k := leading()
	if k.Disarmed(2); k != leading() {
		t.Errorf("after the end of an earlier arm: %+v", k)
	}
	k.Disarmed(3)
	if ready, err := k.Ready(armed()); ready || err != nil {
		t.Errorf("the fencer should need arming again: ready: %t, %v", ready, err)
	}
	if arm := k.Drop(false); arm != 0 {
		t.Errorf("arm %d is disarmed twice", arm)
	}
}

// Released is retained because an earlier request for the same key may still be in flight.
func TestNotSent_KeepsKeyInUse(t *testing.T) {
	t.Parallel()
	k := leading()
	k.Release(50)
	if _, err := k.Ready(armed()); err == nil {
		t.Error("a server may start while a release is pending")
	}
	k.NotSent()
	if ready, err := k.Ready(armed()); !ready || err != nil || k.Leadership != leading().Leadership ||
		k.Released != 50 {
		t.Errorf("ready: %t, %v, state %+v", ready, err, k)
	}
}
