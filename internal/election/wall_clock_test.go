package election

import (
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Changing a member's wall clock affects scheduled switchovers and no other decision.
func TestDecide_WallClockAffectsOnlySchedules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		v.Store.Cluster.Failover.ScheduledAt = time.Time{}
		before := Decide(v)
		v.Wall = v.Wall.Add(time.Duration(rapid.Int64Range(-1e17, 1e17).Draw(t, "step")))
		if after := Decide(v); !reflect.DeepEqual(before, after) {
			t.Fatalf("%s became %s", before, after)
		}
	})
	v := healthyLeader()
	v.Store.Cluster.Failover = FailoverRequest{Leader: v.Self.Name, Candidate: "b", ScheduledAt: v.Wall.Add(time.Hour), ModRevision: 90}
	if before := Decide(v); before.Rule != "switchover.scheduled" {
		t.Fatalf("nothing is scheduled: %s", before)
	}
	v.Wall = v.Wall.Add(time.Hour)
	if after := Decide(v); after.Rule == "switchover.scheduled" {
		t.Fatalf("still scheduled after the due time: %s", after)
	}
}
