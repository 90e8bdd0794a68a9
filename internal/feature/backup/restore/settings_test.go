package restore

import (
	"maps"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/config"
)

// PostgreSQL refuses two targets, and without one it would replay the changes that the restore is meant to undo.
func TestRecordSettings_OneTargetAndNoArchiving(t *testing.T) {
	type target = config.RecoveryTarget
	for _, tc := range []struct {
		target                 target
		record                 record
		kind, value, inclusive string
	}{
		{target{ToTime: "2026-01-05 14:30:00+01"}, record{}, "time", "2026-01-05 13:30:00+00", "true"},
		{target{ToXID: "7412"}, record{}, "xid", "7412", "true"},
		{target{ToXID: "7412", Exclusive: true}, record{}, "xid", "7412", "false"},
		{target{ToLSN: "0/3000148"}, record{}, "lsn", "0/3000148", "true"},
		{target{ToName: "before"}, record{}, "name", "before", "true"},
		{target{ToLatest: true}, record{}, "lsn", "0/5000000", "false"},
		{target{ToLatest: true}, record{StopAfter: 0x4000028}, "lsn", "0/4000028", "true"},
		{target{ToTime: "2026-01-05 14:30:00+01"}, record{StopBefore: 0x4000028}, "lsn", "0/4000028", "false"},
	} {
		tc.record.Plan = backupclient.RestorePlan{Target: tc.target, Timeline: 3, End: 0x5000000}
		want := map[string]string{
			"recovery_target_" + tc.kind: tc.value, "recovery_target_inclusive": tc.inclusive, "recovery_target_timeline": "3",
			"recovery_target_action": "pause", "recovery_min_apply_delay": "0",
			"archive_command": "", "archive_cleanup_command": "", "restore_command": "",
		}
		if got := tc.record.settings(); !maps.Equal(got, want) {
			t.Errorf("%+v: got %v, want %v", tc.target, got, want)
		}
	}
}
