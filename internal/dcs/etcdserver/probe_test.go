package etcdserver

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestProbe_FailsUntilMemberHasJoined(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b")
	probe := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		return Probe(ctx, cfgs[0])
	}
	start(t, cfgs[0])
	eventually(t, "the client port is open", func() (bool, string) {
		conn, err := net.Dial("tcp", cfgs[0].ListenClient)
		return err == nil && conn.Close() == nil, fmt.Sprint(err)
	})
	if probe() == nil {
		t.Fatal("Probe succeeded without a quorum")
	}
	start(t, cfgs[1])
	eventually(t, "the probe succeeds", func() (bool, string) {
		err := probe()
		return err == nil, fmt.Sprint(err)
	})
}

// `helm uninstall` deletes the members' DNS names at the moment when it stops all members.
func TestCanStop_AllMembersStopWithoutAdvertisedAddresses(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	for i := range cfgs {
		cfgs[i].AdvertiseClient = pgtest.FreeAddress(t) // nothing listens there
	}
	members := startAll(t, cfgs)
	longAgo := time.Now().Add(-time.Hour)
	for _, r := range members {
		r.member.stopRequested.Store(&longAgo)
	}
	eventually(t, "all members may stop", func() (bool, string) {
		var last error
		for _, r := range members {
			if err := r.member.CanStop(t.Context()); err != nil {
				last = err
			}
		}
		return last == nil, fmt.Sprint(last)
	})
}
