package member

import (
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// NewComparison converts the result of comparing two timeline histories to the form that the rules use.
func NewComparison(d postgres.Divergence) Comparison {
	verdict := map[postgres.Verdict]election.Divergence{
		postgres.VerdictStreamable:      election.DivergenceNone,
		postgres.VerdictNeedsRewind:     election.DivergenceRewind,
		postgres.VerdictNeedsClone:      election.DivergenceClone,
		postgres.VerdictDifferentSystem: election.DivergenceOtherSystem,
	}[d.Verdict]
	found := Comparison{Why: describeLoss(d), LostBytes: uint64(max(0, d.LostBytes)), Verdict: verdict}
	found.NoCommits = d.LostTransactions == 0 && !d.LostAtLeast
	if found.Verdict == election.DivergenceNone && d.LocalTimeline == d.SourceTimeline && d.LocalLSN > d.SourceLSN {
		found.Lacks = uint64(d.LocalLSN - d.SourceLSN)
	}
	if d.IncompleteAt != 0 {
		found.Verdict = election.DivergenceIncomplete
		found.IncompleteAt = d.IncompleteAt
	}
	return found
}

func describeLoss(d postgres.Divergence) string {
	s := d.Why
	if d.LostBytes > 0 {
		s += fmt.Sprintf("; %d bytes of WAL beyond the fork at %s", d.LostBytes, d.ForkLSN)
	}
	if d.LostTransactions >= 0 && d.LostBytes > 0 {
		at := ""
		if d.LostAtLeast {
			at = "at least "
		}
		s += fmt.Sprintf(", %s%d transactions", at, d.LostTransactions)
	}
	return s
}

// errAwaitsPromotion means that a standby can follow the source as soon as that has been promoted.
var errAwaitsPromotion = errors.New("the source is not promoted yet, and its WAL may end in an incomplete record")

// MayFollow returns an error if a running standby must not follow source, given the comparison d of their histories.
// The returned Comparison is empty unless the standby has to be repaired.
func MayFollow(v *election.View, source string, d postgres.Divergence) (Comparison, error) {
	switch {
	case election.TooEarlyToFollow(*v, source, d.SourceInRecovery, d.LocalLSN, d.SourceLSN, d.MayEndInRecord):
		if d.LocalLSN <= d.SourceLSN {
			return Comparison{}, errAwaitsPromotion
		}
		return Comparison{}, fmt.Errorf(
			"the source is not promoted yet, and this server is %d bytes of WAL ahead of it",
			d.LocalLSN-d.SourceLSN,
		)
	case d.Verdict == postgres.VerdictStreamable && d.IncompleteAt == 0:
		return Comparison{}, nil
	case source != v.Store.Cluster.Leader.Name && source != pgstate.RemoteCluster:
		return Comparison{}, errors.New(d.Why) // never discard WAL in favor of a member that is not the leader
	}
	return NewComparison(d), errors.New(d.Why)
}
