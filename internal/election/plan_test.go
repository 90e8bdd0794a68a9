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

// The end of a grace period is no event, and commits may be blocked until the next decision.
func TestNextDecision_WakesWhenLostStandbyCanBeRemoved(t *testing.T) {
	for name, change := range map[string]func(*View){
		"the standbys disconnected": func(v *View) { v.Local.Streamed = []Streamed{{Name: "b", At: v.Now}, {Name: "c", At: v.Now}} },
		"they never connected":      func(v *View) { v.Local.Streamed, v.Local.Since = nil, v.Now },
	} {
		v := syncLeader()
		v.Local.Walsenders = nil
		change(&v)
		p := Decide(v)
		if nextSyncStep(&v).move != syncIdle {
			t.Fatalf("%s: the set changes within the grace period: %s", name, p)
		}
		wait := NextDecision(&v, &p, time.Minute)
		if v.Now += wait; wait != syncGraceFloor || nextSyncStep(&v).move != syncLoosen {
			t.Errorf("%s: the next decision is after %s, want the removal after %s: %s", name, wait, syncGraceFloor, Decide(v))
		}
	}
}
