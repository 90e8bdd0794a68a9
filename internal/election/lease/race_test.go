package lease_test

import (
	"testing"

	"github.com/pgha/pgha/internal/election/lease"
)

func TestRace_ExcludesPromise(t *testing.T) {
	var r lease.Race
	if why := r.Begin(5, false, true); why == "" {
		t.Error("a race on lease expiry starts despite a promise")
	}
	if why := r.Begin(5, true, true); why != "" {
		t.Errorf("a promise blocks a quorum failover: %s", why)
	}
	if !r.Open() {
		t.Error("a race in flight is not open")
	}
	if why := r.Begin(5, false, false); why == "" {
		t.Error("a second race starts while the first is running")
	}
	r.End(false)
	if r.Open() {
		t.Error("a race that definitely failed is still open")
	}
	if why := r.Begin(5, false, false); why != "" {
		t.Fatal(why)
	}
	r.End(true)
	r.Moved(5)
	if !r.Open() {
		t.Error("a race of unknown outcome is closed by a snapshot of the leader epoch that it compared")
	}
	if why := r.Begin(5, false, false); why != "" {
		t.Fatal(why)
	}
	r.End(false)
	if !r.Open() {
		t.Error("the race is closed although the first attempt may still succeed")
	}
	r.Moved(6)
	if r.Open() {
		t.Error("a race over a leader epoch that has ended is open")
	}
}
