package source

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
)

func TestCheckThresholds(t *testing.T) {
	const mb, start = 1 << 20, 5 << 30
	limits := config.BackupReplicas{ThresholdMegabytes: 100, ThresholdBackupSizePercentage: 30}
	for _, tc := range []struct {
		size, written int64
		want          string
	}{
		{1000 * mb, 99 * mb, "<nil>"},
		{1000 * mb, -mb, "<nil>"}, // the source is a standby that lags behind the backup
		{1000 * mb, 100 * mb, "threshold_megabytes"},
		{100 * mb, 29 * mb, "<nil>"},
		{100 * mb, 30 * mb, "threshold_backup_size_percentage"},
	} {
		err := checkThresholds(limits, backupapi.Backup{Size: tc.size, StartLSN: start}, pgstate.LSN(start+tc.written))
		if !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}
