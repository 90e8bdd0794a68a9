package postgres

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestStandbyWait_LastsUntilConfirmation(t *testing.T) {
	var w standbyWait
	for n, step := range []struct {
		name      string
		confirmed pgstate.LSN
		waiting   bool
		want      time.Duration
	}{
		{"a commit waits", 10, true, 0},
		{"the standby advances", 20, true, 0},
		{"it stops", 20, true, time.Second},
		{"the client cancels", 20, false, 2 * time.Second},
		{"the standby disconnects", 0, true, 3 * time.Second},
		{"it confirms before the session wakes", 30, true, 0},
		{"idle", 30, false, 0},
	} {
		o := Observation{Role: pgstate.RolePrimary, SyncNames: "b", FlushLSN: 30}
		o.Replication = []WalSender{{ApplicationName: "b", FlushLSN: step.confirmed}}
		if got := w.observe(o, step.waiting, time.Unix(int64(n), 0)); got != step.want {
			t.Errorf("%s: got %s, want %s", step.name, got, step.want)
		}
	}
}
