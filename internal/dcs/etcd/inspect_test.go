package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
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

// A host that returns after a recovery serves the old etcd at an address that is among the endpoints of the new one.
func TestStore_IgnoresEndpointOfAnotherCluster(t *testing.T) {
	own, other := startCluster(t, 1)[0], startCluster(t, 1)[0]
	open := func(endpoints ...string) *etcd.Store {
		return (&three{}).store(t, func(o *etcd.Options) { o.Endpoints = endpoints })
	}
	s, old := open(own.client, other.client), open(other.client)
	before, err := old.Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	other.stop(t)
	if _, err := s.Load(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.Avoid(before.ClusterID)
	own.stop(t)
	other.start(t)
	other.ready(t)

	eventually(t, "the other cluster is recognized", func() (bool, string) {
		_, err := s.Apply(t.Context(), dcs.PutConfig([]byte("{}")))
		if err == nil || errors.Is(err, dcs.ErrUnknownOutcome) && strings.Contains(err.Error(), "another etcd") {
			t.Fatalf("the write was sent to the other cluster: %v", err)
		}
		return strings.Contains(err.Error(), "another etcd cluster"), err.Error()
	})
	if err := s.RemoveMember(t.Context(), 1); err == nil {
		t.Error("the other cluster confirmed the removal of a member")
	}
	if addresses, err := s.DiscoverMembers(t.Context()); err == nil {
		t.Errorf("discovered %v", addresses)
	}
	if members := s.Members(t.Context()); slices.ContainsFunc(members, func(m dcs.StoreMember) bool { return m.Healthy }) {
		t.Errorf("the members are %+v", members)
	}
	eventually(t, "the other cluster is unchanged", func() (bool, string) {
		after, err := old.Load(t.Context())
		return err == nil && after.Revision == before.Revision, fmt.Sprint(after, err)
	})
}
