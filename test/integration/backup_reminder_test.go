//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// After a recovery to an earlier point, pgBackRest's newest backup belongs to the discarded history.
func TestBackup_ManualRecoveryNeedsNewBackup(t *testing.T) {
	t.Parallel()
	dir := pgtest.Dir(t)
	run := func(args ...string) {
		pgtest.Run(t, "pgbackrest", append([]string{"--config=" + filepath.Join(dir, "prod.conf"), "--stanza=main"}, args...)...)
	}
	s := newScenario(t, handWritten(t, dir, "prod", "pgbackrest --stanza=main archive-push %p", nil))
	only := s.Members[0]
	run("stanza-create")
	// A backup without the ID could be another cluster's, and its restore would suspend archiving.
	s.must(s.WaitFor(s.ctx, shortTimeout, "the cluster ID in the data directory", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(only.DataDir(), datadir.OriginFile))
		return err == nil, fmt.Sprint(err)
	}))
	run("backup")
	target := s.sql(only, "SELECT pg_create_restore_point('good')::text")
	s.switchWAL(only, "CREATE TABLE mistake ()")
	run("backup", "--type=diff")

	s.must(only.Stop(s.ctx))
	s.pghactl("remove", "prod", "--force")
	s.must(os.RemoveAll(only.DataDir()))
	s.must(only.Reconfigure(func(file map[string]any) {
		bootstrap := file["bootstrap"].(map[string]any)
		bootstrap["method"], bootstrap["pitr"] = "pitr", map[string]any{
			"command":   "pgbackrest --stanza=main --type=lsn --target=" + target + " --target-action=promote restore",
			"no_params": true, "keep_existing_recovery_conf": true,
		}
	}))
	s.must(only.Start())
	s.waitStable()
	s.waitCode(only, "backup_needed", true)
	s.waitOutput("take a full backup", "list")
	run("backup", "--type=full")
	s.waitCode(only, "backup_needed", false)
}
