package server

import (
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

type lossMetrics struct {
	Metrics
	transactions int
}

func (m *lossMetrics) DivergedWAL(_ int64, transactions int) { m.transactions += transactions }

// A rewind that fails and the clone after it discard the same WAL.
func TestRecordLoss_CountsEachForkOnce(t *testing.T) {
	t.Parallel()
	metrics := &lossMetrics{}
	s := &serverData{
		Tracker: journal.NewTracker(zap.NewNop(), func() time.Duration { return 0 }, func() {}), metrics: metrics,
		known: func() *election.View { return &election.View{} },
	}
	first := postgres.Divergence{ForkTimeline: 1, ForkLSN: 100, LostBytes: 224, LostTransactions: 2}
	s.compared("b", first)
	s.recordLoss(first)
	s.recordLoss(first)
	s.recordLoss(postgres.Divergence{ForkTimeline: 2, ForkLSN: 500, LostBytes: 80, LostTransactions: 1})
	if lost := s.discarded.unpublished; metrics.transactions != 3 || len(lost) != 2 || lost[0].Transactions != 2 {
		t.Errorf("the metric is %d, the records are %+v", metrics.transactions, lost)
	}
}
