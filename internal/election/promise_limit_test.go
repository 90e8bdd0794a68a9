package election

import (
	"testing"
	"time"
)

func TestPromiseTooLong_FollowsTTL(t *testing.T) {
	for _, c := range []struct {
		ttl, epochTTL, requested time.Duration
		refused                  bool
	}{
		{10 * time.Second, 0, 0, false},
		{10 * time.Second, 0, 40 * time.Second, false},
		{10 * time.Second, 0, 41 * time.Second, true},
		{30 * time.Second, 0, time.Hour, true},
		{10 * time.Second, 5 * time.Minute, 5 * time.Minute, false}, // the ttl was lowered during this epoch
	} {
		var v View
		v.Policy.TTL, v.Store.Cluster.LeaderEpoch.TTL = c.ttl, c.epochTTL
		if why := PromiseTooLong(v, c.requested); (why != "") != c.refused {
			t.Errorf("%+v: got %q", c, why)
		}
	}
}
