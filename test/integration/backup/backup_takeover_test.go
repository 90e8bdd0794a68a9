//go:build integration && backups

package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// Empty members with the settings of a lost cluster create no database. With take_over_at they restore it, once.
func TestBackup_TakeOver(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: harness.OnlyPrimary()}, nil)
	old := s.Members[0]
	s.WaitBackups(1)
	pghactl(s.Scenario, "edit-config", "--force", "-p", "work_mem=17MB")
	earlier := s.WaitSaved("17MB").LastSegment()
	if out := pghactl(s.Scenario, "backup", "list", "-o", "json"); strings.Contains(out, "pgha-settings") {
		t.Error("the listing shows the saved settings")
	}
	waitStored(s.Scenario, s.Repo, s.Options.Scope, s.SwitchWAL(old, "CREATE TABLE t AS SELECT 1 AS i"))
	s.Must(old.Crash(s.Ctx))
	last := s.WaitSaved("17MB").LastSegment()

	r := harness.New(t, cluster.Options{Names: []string{"d"}, Idle: true, BackupWorker: true, DCS: s.Options.DCS})
	m := r.Members[0]
	restart := func(segment string) {
		r.Must(m.Stop(r.Ctx))
		r.Must(m.Reconfigure(func(file map[string]any) {
			file["bootstrap"].(map[string]any)["data_source"] = map[string]any{"take_over_at": segment}
		}))
		r.Must(m.Start())
	}
	stanza := filepath.Join(s.Repo, "backup")
	s.Must(os.Chmod(stanza, 0))
	r.Must(r.StartAll())
	r.WaitProblem(m, "could not check that the backup repository is unused")
	s.Must(os.Chmod(stanza, 0o750))
	r.WaitProblem(m, "so no empty database is created")
	r.WaitOutput("disaster-recovery.md", "list")
	pghactl(r, "list")

	t.Log("the archive has grown since the take-over was planned")
	restart(earlier)
	r.WaitProblem(m, "the archive ends at "+last)
	if _, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err == nil {
		t.Fatal("the member has created a database")
	}

	restart(last)
	r.WaitStable()
	waitStored(r, s.Repo, s.Options.Scope, r.SwitchWAL(m, "INSERT INTO t VALUES (2)"))
	r.WaitBackups(2)

	t.Log("the section does not apply a second time")
	r.Must(m.Stop(r.Ctx))
	pghactl(r, "remove", r.Options.Scope, "--force")
	r.Must(os.RemoveAll(m.DataDir()))
	r.Must(m.Start())
	r.WaitProblem(m, "the cluster has been restored before")
}
