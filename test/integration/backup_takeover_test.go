//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/test/cluster"
)

// waitSaved waits until the settings in the repository contain want, and returns the repository's catalog.
func (s *backupScenario) waitSaved(want string) (c repo.Catalog) {
	s.Helper()
	settings, err := config.ParseBackup("", s.repo)
	s.must(err)
	dir := pgtest.Dir(s.T)
	runner := proc.Runner{Credential: pgtest.Credential(s.T), Log: zap.NewNop()} // pgBackRest 2.60 refuses root
	tool := repo.New(settings, repo.Local{Scope: s.Options.Scope, Dir: dir, DataDir: dir, Runner: runner})
	s.must(tool.Prepare())
	s.must(os.Chmod(filepath.Join(dir, "pgbackrest.conf"), 0o644))
	s.must(s.WaitFor(s.ctx, backupTimeout, want+" in the saved settings", func(ctx context.Context) (bool, string) {
		c, err = tool.Catalog(ctx, "")
		saved, _ := backup.SavedIn(c)
		return strings.Contains(string(saved.Settings), want), fmt.Sprint(string(saved.Settings), err)
	}))
	return c
}

// Empty members with the settings of a lost cluster create no database. With take_over_at they restore it, once.
func TestBackup_TakeOver(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: onlyPrimary()}, nil)
	old := s.Members[0]
	s.waitBackups(1)
	s.pghactl("edit-config", "--force", "-p", "work_mem=17MB")
	earlier := s.waitSaved("17MB").LastSegment()
	if out := s.pghactl("backup", "list", "-o", "json"); strings.Contains(out, "pgha-settings") {
		t.Error("the listing shows the saved settings")
	}
	s.waitStored(s.repo, s.Options.Scope, s.switchWAL(old, "CREATE TABLE t AS SELECT 1 AS i"))
	s.must(old.Crash(s.ctx))
	last := s.waitSaved("17MB").LastSegment()

	r := newScenario(t, cluster.Options{Names: []string{"d"}, Idle: true, BackupWorker: true, DCS: s.Options.DCS})
	m := r.Members[0]
	restart := func(segment string) {
		r.must(m.Stop(r.ctx))
		r.must(m.Reconfigure(func(file map[string]any) {
			file["bootstrap"].(map[string]any)["data_source"] = map[string]any{"take_over_at": segment}
		}))
		r.must(m.Start())
	}
	stanza := filepath.Join(s.repo, "backup")
	s.must(os.Chmod(stanza, 0))
	r.must(r.StartAll())
	r.waitProblem(m, "could not check that the backup repository is unused")
	s.must(os.Chmod(stanza, 0o750))
	r.waitProblem(m, "so no empty database is created")
	r.waitOutput("disaster-recovery.md", "list")
	r.pghactl("list")

	t.Log("the archive has grown since the take-over was planned")
	restart(earlier)
	r.waitProblem(m, "the archive ends at "+last)
	if _, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err == nil {
		t.Fatal("the member has created a database")
	}

	restart(last)
	r.waitStable()
	r.waitStored(s.repo, s.Options.Scope, r.switchWAL(m, "INSERT INTO t VALUES (2)"))
	r.waitBackups(2)

	t.Log("the section does not apply a second time")
	r.must(m.Stop(r.ctx))
	r.pghactl("remove", r.Options.Scope, "--force")
	r.must(os.RemoveAll(m.DataDir()))
	r.must(m.Start())
	r.waitProblem(m, "the cluster has been restored before")
}
