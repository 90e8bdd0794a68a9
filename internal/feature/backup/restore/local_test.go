package restore

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
)

func localIn(t *testing.T, dir string) *Local {
	t.Helper()
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data"), StateDir: filepath.Join(dir, "state")}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(pg.Options().StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pg.Close)
	l := NewLocal(pg, zap.NewNop())
	l.Tool, l.Progress = func() repo.Tool { return nil }, func(string, int64, int64) {}
	return l
}

func restoreOf(t *testing.T, plan backupclient.RestorePlan) election.Restore {
	t.Helper()
	text, err := json.Marshal(plan)
	if err != nil {
		t.Fatal(err)
	}
	return election.Restore{ID: 7, Plan: string(text)}
}

func TestCanRestore_RefusesBeforeAnyChange(t *testing.T) {
	unavailable := func(context.Context) (repo.Catalog, error) { return repo.Catalog{}, errors.New("access denied") }
	for want, tool := range map[string]repo.Tool{
		"names no backup tool": nil,
		"access denied":        listingTool{list: unavailable},
		"needs 1.0 EiB":        listingTool{list: oneBackup(15)},
	} {
		l, v := localIn(t, t.TempDir()), new(election.View)
		l.Tool = func() repo.Tool { return tool }
		v.Store.Cluster.Restore = restoreOf(t, backupclient.RestorePlan{Backup: backupapi.Backup{Size: 1 << 60}})
		err := l.CanRestore(t.Context(), v)
		if _, refused := errors.AsType[refusal](err); !refused || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want a refusal with %q", err, want)
		}
	}
}

func TestLocal_RecordSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	plan := backupclient.RestorePlan{Timeline: 3, Target: config.RecoveryTarget{ToTime: "2026-01-05 14:30:00.25+01", Exclusive: true}}
	if err := localIn(t, dir).BeginRestore(restoreOf(t, plan)); err != nil {
		t.Fatal(err)
	}
	l := localIn(t, dir)
	settings, timeline := l.RecoveryTarget()
	if l.RestoreState().ID != 7 || timeline != 3 || settings["recovery_target_time"] != "2026-01-05 13:30:00.25+00" ||
		settings["recovery_target_inclusive"] != "false" {
		t.Errorf("got %+v, timeline %d and settings %v", l.RestoreState(), timeline, settings)
	}

	if err := os.WriteFile(filepath.Join(dir, "state", recordFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if l = localIn(t, dir); l.RestoreState().ID == 0 {
		t.Error("a member with an unreadable record is in service")
	}
	if err := l.EndRestore(); err != nil || localIn(t, dir).RestoreState().ID != 0 {
		t.Errorf("the record was not removed: %v", err)
	}
}

func TestCanRestore_RefusesLayoutThatWALGCannotRestore(t *testing.T) {
	settings, err := config.ParseBackup("pgha.backup", map[string]any{"wal-g": map[string]any{}})
	if err != nil {
		t.Fatal(err)
	}
	for link, want := range map[string]string{"pg_tblspc/16384": "tablespaces", "pg_wal": "symbolic link"} {
		l, v := localIn(t, t.TempDir()), new(election.View)
		dir := l.pg.Options().DataDir
		err := errors.Join(os.MkdirAll(filepath.Join(dir, "pg_tblspc"), 0o700), os.Symlink(t.TempDir(), filepath.Join(dir, link)))
		if err != nil {
			t.Fatal(err)
		}
		l.Tool = func() repo.Tool { return listedTool{repo.New(settings, repo.Local{DataDir: dir})} }
		v.Store.Cluster.Restore = restoreOf(t, backupclient.RestorePlan{})
		err = l.CanRestore(t.Context(), v)
		if _, refused := errors.AsType[refusal](err); !refused || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got error %v, want a refusal with %q", link, err, want)
		}
	}
}

// listedTool is a real tool whose repository can be listed without its program.
type listedTool struct{ repo.Tool }

func (listedTool) Catalog(ctx context.Context, _ string) (repo.Catalog, error) {
	return oneBackup(15)(ctx)
}
