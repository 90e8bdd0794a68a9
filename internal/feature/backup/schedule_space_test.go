package backup

import (
	"errors"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

func TestStartDue_PostponesJobWithoutSpace(t *testing.T) {
	for cause, want := range map[error]struct {
		starts   int
		severity problem.Severity
	}{ErrNoSpace: {2, problem.Info}, errors.New("timeout"): {3, problem.Warning}} {
		e, starts := entry{name: "verify"}, 0
		var attempts map[string]attempt
		for _, after := range []time.Duration{0, scheduleInterval, noSpaceDelay} {
			attempts = startDue([]run{{entry: e}}, attempts, time.Unix(0, 0).Add(after), func(run) error {
				starts++
				return cause
			})
			if got := jobProblems([]entry{e}, state{}, attempts); len(got) != 1 || got[0].Severity != want.severity {
				t.Errorf("%v, after %s: got %v", cause, after, got)
			}
		}
		if starts != want.starts {
			t.Errorf("%v: %d attempts, want %d", cause, starts, want.starts)
		}
	}
}
