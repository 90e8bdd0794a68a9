package election

import (
	"testing"
	"time"
)

func TestNextDecision(t *testing.T) {
	led := View{Now: 100 * time.Second, LeaderLease: LeaderLease{Revision: 1, Sent: 95 * time.Second, TTL: 10 * time.Second}, Policy: Policy{Margin: MarginFloor(10 * time.Second)}}
	line := led.LeaderLease.DemoteAt(led.Policy.Margin) - led.Now + time.Millisecond
	for _, r := range []struct {
		name string
		v    View
		p    Plan
		want time.Duration
	}{
		{"the default interval", View{Now: led.Now}, Plan{}, 10 * time.Second},
		{"the plan's wake time", View{Now: led.Now}, Plan{Wake: time.Second}, time.Second},
		{"the margin of the leader lease", led, Plan{}, line},
		{"never immediately", View{Now: led.Now}, Plan{Wake: 1}, 2 * time.Millisecond},
	} {
		if got := NextDecision(&r.v, &r.p, 10*time.Second); got != r.want {
			t.Errorf("%s: got %s, want %s", r.name, got, r.want)
		}
	}
}
