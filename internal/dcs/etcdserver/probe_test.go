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
	cfgs := configs(t, "a", "b", "c")
	probe := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		return Probe(ctx, cfgs[0])
	}
	startAlone := func(state string) *running {
		r := start(t, cfgs[0])
		eventually(t, "the client port is open", func() (bool, string) {
			conn, err := net.Dial("tcp", cfgs[0].ListenClient)
			return err == nil && conn.Close() == nil, fmt.Sprint(err)
		})
		if probe() == nil {
			t.Fatal("Probe succeeded " + state)
		}
		return r
	}
	rs := []*running{startAlone("without data"), start(t, cfgs[1]), start(t, cfgs[2])}
	for _, r := range rs {
		r.wait(t)
	}
	voters(t, rs...)
	eventually(t, "the probe succeeds", func() (bool, string) {
		err := probe()
		return err == nil, fmt.Sprint(err)
	})
	for _, r := range rs {
		_ = r.stop(t)
	}
	startAlone("without a quorum")
}

// `helm uninstall` deletes the members' DNS names at the moment when it stops all members.
func TestCanStop_AllMembersStopWithoutAdvertisedAddresses(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	members := startAll(t, cfgs)
	voters(t, members...)
	for i, r := range members {
		_ = r.stop(t)
		cfgs[i].AdvertiseClient = pgtest.FreeAddress(t) // nothing listens there
	}
	members = startAll(t, cfgs)
	longAgo := time.Now().Add(-time.Hour)
	for _, r := range members {
		r.member.lastNeeded.Store(&longAgo)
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
