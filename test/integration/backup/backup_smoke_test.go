//go:build integration

package backup

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// One line in the member's file is enough for WAL archiving, a first backup and a schedule.
func TestBackup_OneLineConfiguration(t *testing.T) {
	t.Parallel()
	dir := pgtest.Dir(t)
	s := harness.New(t, cluster.Options{
		BackupWorker: true,
		Config:       func(_ string, file map[string]any) { cluster.Section(file, "pgha", "declared", "pgha")["backup"] = dir },
	})
	first := s.WaitBackups(1).Repos[0]
	if len(first.Backups) != 1 || first.Backups[0].Type != backupapi.Full || first.Window.NeedsBackup() {
		t.Errorf("want one full backup and a recovery window, got %+v", first)
	}
	out, err := s.Pghactl("backup", "list")
	s.Must(err)
	t.Log("\n" + out)
	for _, want := range []string{first.Backups[0].Name, "restorable", "0 2 * * 0"} {
		if !strings.Contains(out, want) {
			t.Errorf("pghactl backup list does not show %q", want)
		}
	}
	primary := s.WaitStable()
	metrics := regexp.MustCompile(`(?s)last_success_timestamp_seconds\{kind="backup"\} 1\..*window_start_timestamp_seconds\{repo="repo1"\} 1\.`)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the metrics of the backup", func(ctx context.Context) (bool, string) {
		response, err := primary.HTTP(ctx, http.MethodGet, "/metrics", nil)
		return err == nil && metrics.MatchString(response.Body), response.Body
	}))
}
