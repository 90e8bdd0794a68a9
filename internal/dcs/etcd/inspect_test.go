package etcd_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs/etcd"
)

func TestMembers_FoundThroughOneEndpointAlsoWithoutQuorum(t *testing.T) {
	nodes := startCluster(t, 3)
	s := (&three{}).store(t, func(o *etcd.Options) { o.Endpoints = []string{nodes[0].client} })
	expect := func(want string) {
		t.Helper()
		eventually(t, want, func() (bool, string) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			members, healthy, leaders := s.Members(ctx), 0, 0
			for _, m := range members {
				if m.Healthy {
					healthy++
				}
				if m.Leader {
					leaders++
				}
			}
			return fmt.Sprintf("%d of %d, %d leading", healthy, len(members), leaders) == want, fmt.Sprintf("%+v", members)
		})
	}
	expect("3 of 3, 1 leading")
	grant, err := s.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if remaining, err := s.LeaseRemaining(t.Context(), grant.ID); err != nil || remaining < 50*time.Minute || remaining > time.Hour {
		t.Errorf("a lease of one hour has %s left: %v", remaining, err)
	}
	nodes[1].stop(t)
	nodes[2].stop(t)
	expect("1 of 3, 0 leading")
}
