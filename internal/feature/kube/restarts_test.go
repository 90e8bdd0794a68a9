package kube

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

type fakePermit struct{ restart, switchover, busy bool }

func (g *fakePermit) Allow(restart, switchover bool) bool {
	g.restart, g.switchover = restart, switchover
	return g.busy
}

func TestRollingUpdate_TakesTurnsWithRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("new")
		s.AddPod("pg-0", "", "new")
		s.AddPod("pg-1", "", "old")
		s.AddPod("pg-2", "", "old")
		c, permit := &fakeCluster{self: "pg-1"}, &fakePermit{busy: true}
		c.setLeader("pg-1", "pg-0", "pg-2")
		k := NewController(client, "pg-1", Labels{"role", "primary", "replica"}, c, zap.NewNop()).WithRestarts(permit)
		check := func(step string, isLeader bool, want string) {
			t.Helper()
			err := k.reconcile(t.Context(), isLeader, false)
			if got := fmt.Sprint(permit.restart, permit.switchover, s.Deleted); got != want || err != nil {
				t.Errorf("%s: got %s, %v; want %s", step, got, err, want)
			}
		}
		check("a restart is running", true, "false false []")
		permit.busy, c.members[1].AwaitsRestart = false, true
		check("a standby is outdated", true, "false false [pg-2]")
		s.AddPod("pg-2", "", "new")
		check("a standby needs a restart", true, "true false [pg-2]")
		time.Sleep(standbyRestartWait)
		check("that restart does not happen", true, "false false [pg-2 pg-1]")
		s.AddPod("pg-1", "", "new")
		check("all pods are current", true, "true true [pg-2 pg-1]")
		check("not the leader", false, "false false [pg-2 pg-1]")
	})
}
