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
	if events := (Log{Losses: []Loss{{Member: "a", Timeline: 1}}}).Events(); len(events) > 0 {
		t.Errorf("a rejoin without diverged WAL is the event %+v", events)
	}
}

// A major upgrade makes the numbers of timelines repeat, however little time has passed.
func TestLog_SeparatesTimelinesOfDifferentSystems(t *testing.T) {
	now := time.Now()
	l := Log{Losses: []Loss{{Time: now, Member: "a", SystemID: "1", Timeline: 1, Bytes: 90, Transactions: 2}}}
	periods := []Unprotected{{SystemID: "1", Timeline: 1, EndedBy: EndedByLeader}}
	lossOf := func(systemID string) (text string, unprotected bool) {
		r := RoleChange{Time: now, From: "a", SystemID: systemID, FromTimeline: 1, Timeline: 2}
		r.addEvidence(l.Losses, periods)
		return r.LossText(), r.Unprotected
	}
	if got, unprotected := lossOf("2"); got != "unknown" || unprotected {
		t.Errorf("with evidence from before the upgrade, the data loss is %q, unprotected: %t", got, unprotected)
	}
	l.merge(Log{Losses: []Loss{{Time: now, Member: "a", SystemID: "2", Timeline: 1}}})
	if got, _ := lossOf("2"); got != "none" {
		t.Errorf("after a rejoin without diverged WAL, the data loss is %q", got)
	}
	if got, unprotected := lossOf("1"); got != "2 transactions" || !unprotected {
		t.Errorf("before the upgrade, the data loss is %q, unprotected: %t", got, unprotected)
	}
}
