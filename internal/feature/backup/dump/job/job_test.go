package job

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/backup/dump"
)

func TestDefaultKeep_RequestsDisplaceNoOlderDump(t *testing.T) {
	now := time.Now()
	all := []dump.Summary{{Status: dump.Complete, StartedAt: now.AddDate(0, 0, -9)}, {Status: dump.Incomplete, StartedAt: now}}
	for n := 1; n < 20; n++ {
		if got := defaultKeep(append([]dump.Summary{}, all...), now); got != n+1 {
			t.Fatalf("with %d complete dumps and a new one, %d are kept", n, got)
		}
		all = append(all, dump.Summary{Status: dump.Complete, StartedAt: now})
	}
}
