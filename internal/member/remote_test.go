package member

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres"
)

// WAL that only a former primary has counts as lost only if it contains commits.
func TestRemoteResult(t *testing.T) {
	for name, c := range map[string]struct {
		found  postgres.Divergence
		parted bool
		behind uint64
	}{
		"it has all WAL":                          {found: postgres.Divergence{Verdict: postgres.VerdictStreamable, LostTransactions: -1}},
		"it may still receive the rest":           {found: postgres.Divergence{Verdict: postgres.VerdictStreamable, LocalLSN: 7, LostTransactions: -1}, behind: 7},
		"it diverged and lacks commits":           {found: postgres.Divergence{Verdict: postgres.VerdictNeedsRewind, LostBytes: 7, LostTransactions: 1}, parted: true},
		"it diverged and lacks only a checkpoint": {found: postgres.Divergence{Verdict: postgres.VerdictNeedsRewind, LostBytes: 7}},
		"the count of commits stopped early":      {found: postgres.Divergence{Verdict: postgres.VerdictNeedsRewind, LostBytes: 7, LostAtLeast: true}, parted: true},
		"it has removed the required WAL":         {found: postgres.Divergence{Verdict: postgres.VerdictNeedsClone, LostTransactions: -1}},
		"damage may hide local commits":           {found: postgres.Divergence{Verdict: postgres.VerdictNeedsClone, Proven: pgstate.No, LostTransactions: -1}, parted: true},
		"it has another system identifier":        {found: postgres.Divergence{Verdict: postgres.VerdictDifferentSystem, LostTransactions: -1}, parted: true},
	} {
		if got := remoteResult(NewComparison(c.found), 5, "there"); got.At != 5 || got.Of != "there" || got.Diverged != c.parted || got.Behind != c.behind {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
