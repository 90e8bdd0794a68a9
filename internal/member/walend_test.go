package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// If restore_command takes longer than the interval between its calls, the startup process is never observed waiting.
// The position used to stay unknown, and the only server of a cluster was never promoted again.
func TestReadPosition_SlowRestoreCommand(t *testing.T) {
	asking := postgres.Observation{Role: pgstate.RoleStandby, StartTime: time.Unix(100, 0), StartupWait: "RestoreCommand", ReplayLSN: 100}
	for name, test := range map[string]struct {
		end  walEnd
		data string
		want pgstate.LSN
	}{
		"it has replayed all that was on disk":      {walEnd{"x", 100, true}, "x", 100},
		"it has not":                                {walEnd{"x", 101, true}, "x", 0},
		"the WAL could not be read":                 {walEnd{"x", 100, false}, "x", 0},
		"the WAL belongs to another data directory": {walEnd{"y", 100, true}, "x", 0},
		"the data directory ID is unknown":          {walEnd{"", 100, true}, "", 0},
		"the WAL was not read before the start":     {walEnd{}, "x", 0},
	} {
		m, _, _ := lone(t)
		m.observer.walEnd = test.end
		l := election.Local{DataID: test.data}
		if held(m, m.observer.readPosition)(&asking, &l); l.LSN != test.want {
			t.Errorf("%s: at %s, want %s", name, l.LSN, test.want)
		}
	}
}
