package cluster

import (
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

func TestProblemsOf_OnlyLeaderExportsMissingMembers(t *testing.T) {
	c := ledByA()
	c.Config.Pause, c.Failsafe = true, []election.FailsafeMember{{Name: "gone"}}
	for member, wantMissing := range map[string]int{"a": 1, "b": 0} {
		counts := map[problem.Code]int{}
		for _, p := range ProblemsOf(c, member, []problem.Problem{{Code: problem.Paused}, {Code: problem.DiskFull}}) {
			counts[p.Code]++
		}
		if counts[problem.MemberMissing] != wantMissing || counts[problem.Paused] != 1 || counts[problem.DiskFull] != 1 {
			t.Errorf("%s: got %v", member, counts)
		}
	}
}
