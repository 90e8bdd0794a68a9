package lease

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// A successor does not wait for a key that was released, so its holder must not use it once the request may be in flight.
func TestRelease_EndsUseOfKey(t *testing.T) {
	own := election.LeaderLease{Revision: 7, Lease: 1, Sent: time.Second, TTL: time.Minute}
	armed := election.Fencer{Alive: true, Armed: true, Arm: 1, Until: time.Minute}
	for name, allowed := range map[string]func(StateMachine) bool{
		"start a server":       func(k StateMachine) bool { ready, _ := k.Ready(armed); return ready },
		"rearm during a pause": func(k StateMachine) bool { return k.Extend(own, election.Fencer{Alive: true}, true) == ArmAgain },
	} {
		k := StateMachine{Leadership: own, Armed: 1}
		if k.Release(own.Revision); allowed(k) {
			t.Errorf("the member may %s during a release", name)
		}
		if k.NotSent(); !allowed(k) {
			t.Errorf("the member may not %s although the release was not sent", name)
		}
		if k.Drop(true); allowed(k) {
			t.Errorf("the member may %s after it has dropped the key", name)
		}
	}
}
