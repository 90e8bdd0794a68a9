package history

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestLog_LossesAreReplacedAndBounded(t *testing.T) {
	var l Log
	for _, bytes := range []int64{0, 90, 120, 0} {
		l.merge(Log{Losses: []Loss{{Member: "a", Timeline: 1, Bytes: bytes}}})
	}
	if len(l.Losses) != 1 || l.Losses[0].Bytes != 120 {
		t.Errorf("got %+v, want the last record with diverged WAL", l.Losses)
	}
	for n := range election.Timeline(200) {
		l.merge(Log{Losses: []Loss{{Member: "b", Timeline: n}}})
	}
	if n := len(l.Losses); n < 50 || n >= 200 || l.Losses[n-1].Timeline != 199 {
		t.Errorf("got %+v, want the newest records", l.Losses)
	}
}
