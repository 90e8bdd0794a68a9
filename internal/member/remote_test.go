package member

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// WAL that only a former primary has counts as lost only if it contains commits.
func TestRemoteResult(t *testing.T) {
	for name, c := range map[string]struct {
		found  Comparison
		parted bool
		behind uint64
	}{
		"it has all WAL":                          {found: Comparison{Verdict: election.DivergenceNone}},
		"it may still receive the rest":           {found: Comparison{Verdict: election.DivergenceNone, Lacks: 7}, behind: 7},
		"it diverged and lacks commits":           {found: Comparison{Verdict: election.DivergenceRewind, LostBytes: 7}, parted: true},
		"it diverged and lacks only a checkpoint": {found: Comparison{Verdict: election.DivergenceRewind, LostBytes: 7, NoCommits: true}},
		"it has removed the required WAL":         {found: Comparison{Verdict: election.DivergenceClone}},
		"it has another system identifier":        {found: Comparison{Verdict: election.DivergenceOtherSystem}, parted: true},
	} {
		if got := remoteResult(c.found, 5, "there"); got.At != 5 || got.Of != "there" || got.Diverged != c.parted || got.Behind != c.behind {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
