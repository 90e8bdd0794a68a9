package majorupgrade

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(t, os.WriteFile(path, []byte(text), 0o600))
}

// clusterFiles has one file for each entry that a data directory needs.
func clusterFiles() []string {
	return []string{"base/1", "global/pg_control", "pg_wal/1", "PG_VERSION"}
}

// interrupted returns the Local of a restarted agent. The old data, whose files contain "15", and the new data are in the
// workspace, except for the first moved entries of the version that is being installed or restored.
func interrupted(t *testing.T, install bool, moved int) *Local {
	t.Helper()
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(t.TempDir(), "data")}, zap.NewNop())
	must(t, err)
	write(t, pg.Data.Path("postgresql.conf"), "local")
	w := NewLocal(pg, zap.NewNop()).workspace(workDir)
	for i, name := range clusterFiles() {
		oldDir, newDir := w.old(), w.new()
		if i < moved && install {
			newDir = pg.Data.Path()
		} else if i < moved {
			oldDir = pg.Data.Path()
		}
		write(t, filepath.Join(newDir, name), "18")
		write(t, filepath.Join(oldDir, strings.Replace(name, "pg_control", "pg_control.old", 1)), "15")
	}
	must(t, w.save(record{election.LocalUpgrade{ID: 1}, plan{From: programs{15, "/15"}, To: programs{18, "/18"}}}))
	l := NewLocal(pg, zap.NewNop())
	l.Progress = func(string, int64, int64) {}
	return l
}

func TestEndUpgrade_ResumesAfterEachRename(t *testing.T) {
	t.Parallel()
	for install, version := range map[bool]string{false: "15", true: "18"} {
		for moved := range len(clusterFiles()) + 1 {
			l := interrupted(t, install, moved)
			must(t, l.EndUpgrade(t.Context(), install))
			for _, name := range clusterFiles() {
				if got, err := os.ReadFile(l.pg.Data.Path(name)); string(got) != version {
					t.Errorf("after %d renames, %s is of version %q, want %s: %v", moved, name, got, version, err)
				}
			}
			if !exists(l.pg.Data.Path("postgresql.conf")) || l.pg.Config.HasStandbySignal() != install ||
				exists(l.workspace(workDir).dir) || NewLocal(l.pg, zap.NewNop()).UpgradeState().ID != 0 {
				t.Errorf("version %s after %d renames: wrong configuration, standby.signal, workspace or record", version, moved)
			}
		}
	}
}

func TestEndUpgrade_RemovesOnlyUnusedVersionOutsideDataDirectory(t *testing.T) {
	t.Parallel()
	for install, want := range map[bool]string{
		false: "space/PG_150_1 space/PG_15_1 space/other wal/1",
		true:  "space/PG_150_1 space/PG_18_1 space/other wal/2",
	} {
		l, outside := interrupted(t, install, 0), t.TempDir()
		w := l.workspace(workDir)
		for _, name := range []string{"space/PG_15_1/1", "space/PG_18_1/1", "space/PG_150_1/1", "space/other", "wal/1"} {
			write(t, filepath.Join(outside, name), "")
		}
		for _, dir := range []string{w.old(), w.new()} {
			must(t, os.Mkdir(filepath.Join(dir, "pg_tblspc"), 0o700))
			must(t, os.Symlink(filepath.Join(outside, "space"), filepath.Join(dir, "pg_tblspc", "16400")))
		}
		must(t, os.RemoveAll(filepath.Join(w.old(), "pg_wal")))
		must(t, os.Symlink(filepath.Join(outside, "wal"), filepath.Join(w.old(), "pg_wal")))
		must(t, os.Rename(filepath.Join(w.new(), "pg_wal/1"), filepath.Join(w.new(), "pg_wal/2")))

		must(t, l.EndUpgrade(t.Context(), install))
		if got, err := fs.Glob(os.DirFS(outside), "*/*"); strings.Join(got, " ") != want {
			t.Errorf("install %t: got %q, want %s: %v", install, got, want, err)
		}
		if target, err := os.Readlink(l.pg.Data.Path("pg_wal")); target != filepath.Join(outside, "wal") {
			t.Errorf("install %t: pg_wal leads to %q: %v", install, target, err)
		}
	}
}

func TestEndUpgrade_IncompleteDataKeepsOtherVersion(t *testing.T) {
	t.Parallel()
	l := interrupted(t, true, 0)
	w := l.workspace(workDir)
	must(t, os.RemoveAll(filepath.Join(w.new(), "global")))
	if err := l.EndUpgrade(t.Context(), true); err == nil || !exists(filepath.Join(w.old(), "base/1")) {
		t.Errorf("the old version was deleted, or the upgrade has ended: %v", err)
	}
}

func TestRemoveUnused_OnlyClusterOfCheck(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ recorded, hasOld, removed bool }{
		"after a check":             {removed: true},
		"a conversion has begun":    {recorded: true},
		"old data without a record": {hasOld: true},
	} {
		l := interrupted(t, false, 0)
		w := l.workspace(workDir)
		if !tc.recorded {
			l.record.Store(new(record))
		}
		if !tc.hasOld {
			must(t, os.RemoveAll(w.old()))
		}
		if err := l.removeUnused(t.Context()); exists(w.new()) == tc.removed || (err != nil) != tc.hasOld {
			t.Errorf("%s: the workspace exists: %t, error %v", name, exists(w.new()), err)
		}
	}
}

func TestCanConvert_OnlyCheckedVersions(t *testing.T) {
	t.Parallel()
	l := interrupted(t, false, 0)
	if l.CanConvert(election.Upgrade{From: 15, To: 18}) == nil {
		t.Error("an upgrade may begin without a check")
	}
	l.prepared.Store(&plan{From: programs{Major: 15}, To: programs{Major: 18}})
	for versions, want := range map[[2]int]bool{{15, 18}: true, {15, 17}: false, {16, 18}: false} {
		if err := l.CanConvert(election.Upgrade{From: versions[0], To: versions[1]}); (err == nil) != want {
			t.Errorf("%v: got %v", versions, err)
		}
	}
}

func TestConvert_RefusesToLoseUnarchivedWAL(t *testing.T) {
	t.Parallel()
	l := interrupted(t, false, len(clusterFiles()))
	write(t, l.pg.Data.Path("pg_wal/archive_status/1.ready"), "")
	l.prepared.Store(&plan{Archives: true})
	err := l.Convert(t.Context(), election.Upgrade{ID: 2})
	if err == nil || !strings.Contains(err.Error(), "not archived") || !exists(l.pg.Data.Path("base/1")) {
		t.Errorf("got %v, want a refusal before the data is moved", err)
	}
}

func TestEndUpgrade_UnreadableRecordKeepsBothVersions(t *testing.T) {
	t.Parallel()
	l := interrupted(t, false, 0)
	write(t, l.pg.Data.StatePath(recordFile), "{")
	l = NewLocal(l.pg, zap.NewNop())
	w := l.workspace(workDir)
	if l.UpgradeState().ID == 0 || l.EndUpgrade(t.Context(), false) == nil || w.remove(t.Context()) == nil ||
		!exists(w.old()) || !exists(w.new()) {
		t.Error("the member returned to service, or a version of its data was deleted")
	}
}

func TestBinDir_FollowsSelectionOnlyForMatchingData(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	install := func(name string, major int) string {
		dir := filepath.Join(root, name, "bin")
		must(t, os.MkdirAll(dir, 0o755))
		script := "#!/bin/sh\necho 'postgres (PostgreSQL) " + strconv.Itoa(major) + ".1'\n"
		must(t, pgtest.WriteProgram(filepath.Join(dir, "postgres"), []byte(script)))
		return dir
	}
	old, selected, custom := install("pg-75", 75), install("pg-78", 78), install("custom", 78)
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(root, "data"), BinDir: old}, zap.NewNop())
	must(t, err)
	state, l := pg.Options().StateDir, NewLocal(pg, zap.NewNop())
	must(t, os.Mkdir(state, 0o700))
	check := func(when, configured, want string) {
		t.Helper()
		if got := BinDir(t.Context(), configured, state, pg.Data.Path()); got != want {
			t.Errorf("%s: got %q, want %q", when, got, want)
		}
	}
	check("never upgraded", "", "")
	if err := l.UsePrograms(t.Context(), 77); err == nil || !strings.Contains(err.Error(), "pg-77") {
		t.Errorf("got error %v, want one that names the missing directory", err)
	}
	must(t, l.UsePrograms(t.Context(), 78))
	check("during a clone", old, selected)
	check("another installation of the same version", custom, custom)
	newer := install("pg-79", 79)
	check("a newer version is configured", newer, newer)
	write(t, pg.Data.Path("PG_VERSION"), "75\n")
	check("old data", old, old)
	write(t, pg.Data.Path("PG_VERSION"), "78\n")
	check("new data", old, selected)
}
