//go:build integration

package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// Divergence describes the commits that exist only on a former primary.
type Divergence struct {
	Old, Successor *cluster.Member
	Rows           []int64          // IDs of the acknowledged rows that were lost
	Unknown        int              // number of writes whose outcome the client never learned
	Xids           map[int64]string // transaction IDs of some of the lost rows
}

// DivergingOptions returns the options that diverge needs. Only an asynchronous primary acknowledges rows that no
// standby has, and its successor waits for the lease to expire.
func DivergingOptions() cluster.Options {
	return cluster.Options{
		Network: cluster.Namespaces, Mode: cluster.Asynchronous, TTL: 8 * time.Second,
		Parameters: map[string]any{"autovacuum": "off"}, // so that only the clients commit transactions
	}
}

// Diverge makes the primary acknowledge rows that no standby receives, and then powers it off.
func (s *Scenario) Diverge() Divergence {
	s.Helper()
	l := Divergence{Old: s.WaitStable(), Xids: map[int64]string{}}
	w := s.NewWriter(cluster.WriterOptions{DSN: l.Old.DSN()})
	s.Must(w.WaitAcks(s.Ctx, 20, ShortTimeout))
	// From here on, rows exist only on the old primary.
	s.Must(l.Old.Partition(s.Ctx, cluster.FromMembers))
	s.Must(w.WaitAcks(s.Ctx, 25, ShortTimeout))
	rowXIDs, err := l.Old.SQLOnce(s.Ctx, "SELECT string_agg(id || ' ' || xmin, ',') FROM ledger")
	s.Must(err)
	s.Must(l.Old.Crash(s.Ctx))
	l.Unknown = w.Stop().Unknown
	l.Successor, err = s.WaitPrimary(s.Ctx, PromoteTimeout, l.Old)
	s.Must(err)
	s.Must(l.Old.Heal(s.Ctx)) // not earlier: the kernel is still running and would deliver the dead server's buffered WAL
	l.Rows, err = s.Verify(s.Ctx, l.Successor, w.Ledger)
	s.Must(err)
	if len(l.Rows) < 20 {
		s.Fatalf("no divergence: only %d rows are missing on %s", len(l.Rows), l.Successor.Name)
	}
	for row := range strings.SplitSeq(rowXIDs, ",") {
		var id int64
		var xid string
		_, err := fmt.Sscan(row, &id, &xid)
		s.Must(err)
		if slices.Contains(l.Rows, id) {
			l.Xids[id] = xid
		}
	}
	return l
}

// CheckRejoined waits until the former primary has the same rows as the new primary.
func (s *Scenario) CheckRejoined(l Divergence) {
	s.Helper()
	s.Logf("%d acknowledged rows existed only on %s", len(l.Rows), l.Old.Name)
	var last [2]string
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "the tables to be equal", func(ctx context.Context) (bool, string) {
		for i, m := range []*cluster.Member{l.Old, l.Successor} {
			count, err := m.SQL(ctx, "SELECT count(*) || ' rows, sum ' || sum(id) FROM ledger")
			if err != nil {
				return false, err.Error()
			}
			last[i] = count
		}
		return last[0] == last[1], fmt.Sprint(last)
	}))
}
