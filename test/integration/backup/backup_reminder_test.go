//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/integration/harness"
)

// After a recovery to an earlier point, pgBackRest's newest backup belongs to the discarded history.
func TestBackup_ManualRecoveryNeedsNewBackup(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir := pgtest.Dir(t)
	run := func(args ...string) {
		pgtest.Run(t, "pgbackrest", append([]string{"--config=" + filepath.Join(dir, "prod.conf"), "--stanza=main"}, args...)...)
	}
	s := harness.New(t, handWritten(t, dir, "prod", "pgbackrest --stanza=main archive-push %p", nil))
	only := s.Members[0]
	run("stanza-create")
	// A backup without the ID could be another cluster's, and its restore would suspend archiving.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the cluster ID in the data directory", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(only.DataDir(), datadir.OriginFile))
		return err == nil, fmt.Sprint(err)
	}))
	run("backup")
	target := s.SQL(only, "SELECT pg_create_restore_point('good')::text")
	s.SwitchWAL(only, "CREATE TABLE mistake ()")
	run("backup", "--type=diff")

	s.Must(only.Stop(s.Ctx))
	pghactl(s, "remove", "prod", "--force")
	s.Must(os.RemoveAll(only.DataDir()))
	s.Must(only.Reconfigure(func(file map[string]any) {
		bootstrap := file["bootstrap"].(map[string]any)
		bootstrap["method"], bootstrap["pitr"] = "pitr", map[string]any{
			"command":   "pgbackrest --stanza=main --type=lsn --target=" + target + " --target-action=promote restore",
			"no_params": true, "keep_existing_recovery_conf": true,
		}
	}))
	s.Must(only.Start())
	s.WaitStable()
	s.WaitCode(only, "backup_needed", true)
	s.WaitOutput("take a full backup", "list")
	run("backup", "--type=full")
	s.WaitCode(only, "backup_needed", false)
}
