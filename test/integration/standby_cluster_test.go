//go:build integration

package integration

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestStandbyCluster_FollowsUntilPromoted checks that no member of a standby cluster accepts writes before the
// promotion, even across leader changes (rows H-182 and H-186).
func TestStandbyCluster_FollowsUntilPromoted(t *testing.T) {
	t.Parallel()
	far := newScenario(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}, HAProxy: true})
	primary := far.waitStable()
	_, err := primary.SQL(t.Context(), "CREATE TABLE copied AS SELECT 1 AS n")
	far.must(err)

	// The lease expires twice. Quorum commit has no effect until the promotion.
	s := far.newStandbyCluster(cluster.Options{Scope: "near", Names: []string{"d", "e", "g"}, TTL: 6 * time.Second},
		map[string]any{"host": far.Proxy.Address, "port": far.Proxy.PrimaryPort, "primary_slot_name": "near"})
	s.must(s.StartAll())
	leader := s.waitStandbyLeader(3, 1)

	// The remote cluster also has a member d. If the standby leader streamed under that name, the remote primary could
	// take it for its synchronous standby.
	s.must(s.WaitFor(s.ctx, shortTimeout, "the standby leader to stream under a name qualified by its scope",
		func(ctx context.Context) (bool, string) {
			name, err := primary.SQL(ctx, "SELECT application_name FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = 'near'")
			return name == "near/"+leader.Name, fmt.Sprintf("%q, %v", name, err)
		}))

	t.Logf("power off the leader %s", leader.Name)
	s.must(leader.Crash(s.ctx))
	_, err = primary.SQLOnce(s.ctx, "INSERT INTO copied VALUES (2)")
	s.must(err)
	if next := s.waitStandbyLeader(2, 2); next == leader {
		t.Fatal("the powered-off member is still the leader")
	}
	s.must(leader.PowerOn(s.ctx))
	s.waitStandbyLeader(3, 2)

	t.Log("etcd is unavailable for longer than the TTL")
	servers := [3]int{s.Members[0].PostmasterPID(), s.Members[1].PostmasterPID(), s.Members[2].PostmasterPID()}
	_, err = s.Etcd.FreezeMajority(s.ctx)
	s.must(err)
	s.must(s.Holds(s.ctx, 2*s.Options.TTL, "all standbys keep running", func(context.Context) (bool, string) {
		now := [3]int{s.Members[0].PostmasterPID(), s.Members[1].PostmasterPID(), s.Members[2].PostmasterPID()}
		return now == servers, fmt.Sprint(now, ", previously ", servers)
	}))
	s.must(s.Repair(s.ctx))
	s.waitStandbyLeader(3, 2)

	t.Log("the remote cluster switches to a new leader, with a new timeline and without the slot")
	_, err = far.Pghactl("switchover", "--force")
	s.must(err)
	primary = far.waitStable()
	_, err = primary.SQLOnce(s.ctx, "INSERT INTO copied VALUES (2)")
	s.must(err)
	s.waitStandbyLeader(3, 3)

	out, err := s.Pghactl("promote-cluster", "--force")
	s.must(err)
	t.Log(out)
	promoted := s.waitStable()
	_, err = promoted.SQLOnce(s.ctx, "INSERT INTO copied VALUES (3)")
	s.must(err)
	if n, err := primary.SQLOnce(s.ctx, "SELECT count(*) FROM copied"); err != nil || n != "3" {
		t.Errorf("the remote cluster has %s rows, want 3; error: %v", n, err)
	}
}

// waitStandbyLeader waits until there is one standby leader and all running members have the given number of rows. It
// fails the test if a member reports itself as primary.
func (s *scenario) waitStandbyLeader(running, rows int) (leader *cluster.Member) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, bootTimeout, "a standby leader", func(ctx context.Context) (bool, string) {
		leader = nil
		seen := ""
		ready, leaders := 0, 0
		for _, m := range s.Members {
			if !m.Running() {
				continue
			}
			lead, writes := m.Code(ctx, "/standby-leader"), m.Code(ctx, "/primary")
			has, _ := m.SQL(ctx, "SELECT count(*) || ' ' || pg_is_in_recovery() FROM copied")
			seen += fmt.Sprintf("%s: %d %d %q; ", m.Name, lead, writes, has)
			if writes == 200 {
				s.Fatalf("a member of a standby cluster reports itself as primary: %s", seen)
			}
			if lead == 200 {
				leader = m
				leaders++
			}
			if has == fmt.Sprint(rows, " true") {
				ready++
			}
		}
		list, err := s.List(ctx)
		listed := slices.ContainsFunc(list, func(m cluster.ListedMember) bool {
			return leader != nil && m.Role == "standby_leader" && m.Name == leader.Name
		})
		return leaders == 1 && ready == running && listed && len(list) >= running, fmt.Sprint(seen, list, err)
	}))
	return leader
}
