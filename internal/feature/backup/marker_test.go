package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

func (w *world) markers() []string {
	found, _ := filepath.Glob(filepath.Join(w.dir, markerPrefix+"*")) // the pattern is valid
	return found
}

// unmount empties the repository, and returns a function that brings its content back.
func (w *world) unmount() (mount func()) {
	var hidden repo.Catalog
	w.with(func() { hidden, w.catalog, w.inits = w.catalog, repo.Catalog{}, 0 })
	if err := os.Rename(w.dir, w.dir+".hidden"); err != nil {
		w.t.Fatal(err)
	}
	return func() {
		w.with(func() { w.catalog = hidden })
		if err := os.Rename(w.dir+".hidden", w.dir); err != nil { // fails if the directory has files
			w.t.Fatal(err)
		}
	}
}

func TestMarker_EmptiedDirectoryWaitsForAdoption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.dir = filepath.Join(t.TempDir(), "new", "repo")
		w.start("a")
		b := w.start("b")
		w.after(2*time.Minute, "full a 00:00")
		w.wantProblems("")
		before := w.markers()
		w.unmount()
		w.after(15 * time.Minute)
		w.wantProblems("backup_repository_not_shared backup_repository_unusable")

		w.with(func() { w.leader = "b" })
		if _, err := b.host.Start(t.Context(), backupapi.Kind, nil); err != nil {
			t.Fatal(err)
		}
		w.after(time.Minute)
		w.wantProblems("backup_failed backup_repository_not_shared backup_repository_unusable")
		if listed := b.Overview(t.Context()).Repos[0]; w.inits > 0 || !strings.Contains(listed.Error, "mounted") {
			t.Errorf("got %d initializations and the listing %+v", w.inits, listed)
		}

		if changed, err := b.Remark(t.Context()); !changed || err != nil || w.markers()[0] != before[0] {
			t.Fatalf("got %t, %v and the markers %v, want %v", changed, err, w.markers(), before)
		}
		w.after(5*time.Minute, "full b 00:18")
		w.wantProblems("")
	})
}

func TestMarker_LeaderRecordsTheOneOfInit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.dir = t.TempDir()
		own := MarkerPath(w.dir, "demo", strings.Repeat("b", MarkerLength))
		for _, path := range []string{own, MarkerPath(w.dir, "other-demo", strings.Repeat("a", MarkerLength))} {
			if err := WriteMarker(path); err != nil {
				t.Fatal(err)
			}
		}
		a := w.start("a")
		w.after(2*time.Minute, "full a 00:00")
		if path, _ := a.Marker(w.dir); path != own || len(w.markers()) != 2 {
			t.Errorf("recorded %s, and the directory has %v; want %s", path, w.markers(), own)
		}
	})
}

// A cluster from before the markers has recorded backups, and may start while its storage is not mounted.
func TestMarker_IsWrittenOnlyBesideRecordedBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.dir = filepath.Join(t.TempDir(), "repo")
		a := w.start("a")
		w.after(2*time.Minute, "full a 00:00")
		a.stop()
		w.apply(dcs.Op{Key: string(MarkersKey), Value: []byte("{}")})
		if err := os.Remove(w.markers()[0]); err != nil {
			t.Fatal(err)
		}
		mount := w.unmount()
		w.start("a")
		w.after(10 * time.Minute)
		w.wantProblems("backup_repository_unusable")
		mount()
		w.after(time.Minute)
		if w.wantProblems(""); len(w.markers()) != 1 {
			t.Errorf("got the markers %v, want one", w.markers())
		}
	})
}

func TestChangedRepos(t *testing.T) {
	parse := func(text string) config.Backup {
		d, _, err := config.ParseDynamic([]byte(`{"pgha": {"backup": ` + text + `}}`))
		if err != nil {
			t.Fatal(err)
		}
		return d.Backup
	}
	for next, want := range map[string]bool{
		`null`: false,
		`{"to": "/a", "pgbackrest": {"global": {"process-max": 2}}}`:          false,
		`{"to": "/a", "pgbackrest": {"global": {"repo1-retention-full": 2}}}`: true,
		`{"to": "/a", "pgbackrest": {"stanza": "other"}}`:                     true,
		`"/b"`: true,
		`{"wal-g": {"env": {"WALG_FILE_PREFIX": "/a"}}}`: true,
	} {
		if got := changedRepos(parse(`"/a"`), parse(next)); (len(got) > 0) != want {
			t.Errorf("%s: got %v, want a change: %t", next, got, want)
		}
	}
}
