package cluster

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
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

func TestProblemsOf_TellsInvalidKeysApart(t *testing.T) {
	c := ledByA()
	c.Snapshot = dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeySync, Value: []byte("garbage")}}}
	reported := problem.New(problem.EtcdKeyInvalid, "in other words")
	var keys []string
	for _, p := range ProblemsOf(c, "a", []problem.Problem{reported.ForKey(dcs.KeySync), reported.ForKey(dcs.KeyLeader)}) {
		if p.Code == problem.EtcdKeyInvalid {
			keys = append(keys, p.Key)
		}
	}
	if !slices.Equal(keys, []string{dcs.KeySync, dcs.KeyLeader}) {
		t.Errorf("got problems for the keys %q, want one for each", keys)
	}
}
