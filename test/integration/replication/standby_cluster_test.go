//go:build integration

package replication

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestStandbyCluster_FollowsUntilPromoted checks that no member of a standby cluster accepts writes before the
// promotion, even across leader changes (rows H-182 and H-186).
func TestStandbyCluster_FollowsUntilPromoted(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	far := harness.New(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}, HAProxy: true})
	primary := far.WaitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	far.Must(err)

	// The lease expires twice. Quorum commit has no effect until the promotion.
	s := newStandbyCluster(far, cluster.Options{Scope: "near", Names: []string{"d", "e", "g"}, TTL: 6 * time.Second},
		map[string]any{"host": far.Proxy.Address, "port": far.Proxy.PrimaryPort, "primary_slot_name": "near"})
	s.Must(s.StartAll())
	leader := s.WaitStandbyLeader(3, 1)

	// The remote cluster also has a member d. If the standby leader streamed under that name, the remote primary could
	// take it for its synchronous standby.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the standby leader to stream under a name qualified by its scope",
		func(ctx context.Context) (bool, string) {
			name, err := primary.SQL(ctx, "SELECT application_name FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = 'near'")
			return name == "near/"+leader.Name, fmt.Sprintf("%q, %v", name, err)
		}))

	t.Logf("power off the leader %s", leader.Name)
	s.Must(leader.Crash(s.Ctx))
	_, err = primary.SQLOnce(s.Ctx, "INSERT INTO copied VALUES (2)")
	s.Must(err)
	if next := s.WaitStandbyLeader(2, 2); next == leader {
		t.Fatal("the powered-off member is still the leader")
	}
	s.Must(leader.PowerOn(s.Ctx))
	s.WaitStandbyLeader(3, 2)

	t.Log("etcd is unavailable for longer than the TTL")
	servers := [3]int{s.Members[0].PostmasterPID(), s.Members[1].PostmasterPID(), s.Members[2].PostmasterPID()}
	_, err = s.Etcd.FreezeMajority(s.Ctx)
	s.Must(err)
	s.Must(s.Holds(s.Ctx, 2*s.Options.TTL, "all standbys keep running", func(context.Context) (bool, string) {
		now := [3]int{s.Members[0].PostmasterPID(), s.Members[1].PostmasterPID(), s.Members[2].PostmasterPID()}
		return now == servers, fmt.Sprint(now, ", previously ", servers)
	}))
	s.Must(s.Repair(s.Ctx))
	s.WaitStandbyLeader(3, 2)

	t.Log("the remote cluster switches to a new leader, with a new timeline and without the slot")
	_, err = far.Pghactl("switchover", "--force")
	s.Must(err)
	primary = far.WaitStable()
	_, err = primary.SQLOnce(s.Ctx, "INSERT INTO copied VALUES (2)")
	s.Must(err)
	s.WaitStandbyLeader(3, 3)

	out, err := s.Pghactl("promote-cluster", "--force")
	s.Must(err)
	t.Log(out)
	promoted := s.WaitStable()
	_, err = promoted.SQLOnce(s.Ctx, "INSERT INTO copied VALUES (3)")
	s.Must(err)
	if n, err := primary.SQLOnce(s.Ctx, "SELECT count(*) FROM copied"); err != nil || n != "3" {
		t.Errorf("the remote cluster has %s rows, want 3; error: %v", n, err)
	}
}
