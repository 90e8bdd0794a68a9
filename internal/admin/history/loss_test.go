package history

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestLog_LossesAreReplacedAndBounded(t *testing.T) {
	var l Log
	for _, bytes := range []int64{0, 90, 120, 0} {
		l.merge(Log{Losses: []Loss{{Member: "a", Timeline: 1, Bytes: bytes}}})
	}
	if len(l.Losses) != 1 || l.Losses[0].Bytes != 120 {
		t.Errorf("got %+v, want the last record with diverged WAL", l.Losses)
	}
	for n := range pgstate.Timeline(200) {
		l.merge(Log{Losses: []Loss{{Member: "b", Timeline: n}}})
	}
	if n := len(l.Losses); n < 50 || n >= 200 || l.Losses[n-1].Timeline != 199 {
		t.Errorf("got %+v, want the newest records", l.Losses)
	}
}

func TestLog_ShowsOnlyRelevantLosses(t *testing.T) {
	now := time.Now()
	if events := (Log{Losses: []Loss{{Member: "a", Timeline: 1}}}).Events(); len(events) > 0 {
		t.Errorf("a rejoin without diverged WAL is the event %+v", events)
	}
	r := RoleChange{Time: now, From: "a", FromTimeline: 1, Timeline: 2}
	r.addEvidence([]Loss{{Time: now.AddDate(0, -1, 0), Member: "a", Timeline: 1, Bytes: 90, Transactions: 2}}, nil)
	if got := r.LossText(); got != "unknown" {
		t.Errorf("with a loss from before a major upgrade, the data loss is %q", got)
	}
}
