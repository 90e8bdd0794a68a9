package config

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// Neither this package nor election may import the other, so both define these values.
func TestConstants_MatchElection(t *testing.T) {
	for _, ttl := range []time.Duration{0, 3 * time.Second, 10 * time.Second, 30 * time.Second, time.Hour} {
		if got, want := marginFloor(ttl), election.MarginFloor(ttl); got != want {
			t.Errorf("ttl %s: the margin floor is %s here and %s in election", ttl, got, want)
		}
	}
	if reservedName != election.StrictPlaceholder {
		t.Errorf("the placeholder is %q here and %q in election", reservedName, election.StrictPlaceholder)
	}
}
