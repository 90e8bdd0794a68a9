package ownership

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestParseInfo_IgnoresSystemBeforeStanzaUpgrade(t *testing.T) {
	const out = `[{
		"archive":[{"database":{"id":1,"repo-key":1},"max":"000000070000000000000009"},
			{"database":{"id":2,"repo-key":1},"max":null}],
		"backup":[{"database":{"id":1,"repo-key":1},"label":"old","annotation":{"pgha-cluster-id":"y"}}],
		"db":[{"id":1,"repo-key":1,"system-id":11,"version":"15"},{"id":2,"repo-key":1,"system-id":22,"version":"16"}]}]`
	want := Contents{Initialized: true, ChecksSystem: true, SystemID: 22, Major: 16}
	if got, err := parseInfo([]byte(out)); err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	want.Used, want.Timeline, want.Newest, want.OwnerBackup, want.Owner = true, 7, "old", "old", "y"
	current := strings.ReplaceAll(out, `"database":{"id":1`, `"database":{"id":2`)
	if got, err := parseInfo([]byte(current)); err != nil || got != want {
		t.Errorf("with a backup of the current system: got %+v, %v, want %+v", got, err, want)
	}
}

func TestContents_IgnoreOtherSystem(t *testing.T) {
	for name, tc := range map[string]struct {
		system           uint64
		checks, withheld bool
	}{
		"after pg_upgrade":               {system: 22, checks: true},
		"the same system":                {system: 11, checks: true, withheld: true},
		"a tool that accepts any system": {system: 22, withheld: true},
	} {
		c := Contents{Initialized: true, Used: true, SystemID: 11, ChecksSystem: tc.checks, Owner: "y", OwnerBackup: "b"}
		c.ignoreOtherSystem(tc.system)
		if got := (Identity{ID: "x"}).reconciled(c, false); got.Withheld() != tc.withheld {
			t.Errorf("%s: got %+v, want withheld: %t", name, got, tc.withheld)
		}
	}
}

func TestGuard_ContentsOmitsOutputOfUsersCommand(t *testing.T) {
	g := New(Options{Runner: proc.Runner{Log: zap.NewNop()}, Tool: func() repo.Tool { return nil }})
	script := filepath.Join(t.TempDir(), "wal-g")
	if err := pgtest.WriteProgram(script, []byte("#!/bin/sh\necho rejected hunter22 >&2\nexit 1\n")); err != nil {
		t.Fatal(err)
	}
	g.applied.Store(&decision{command: script + " wal-push %p"})
	_, err := g.contents(t.Context(), nil, nil)
	if err == nil || !strings.Contains(err.Error(), "is in the agent's log") || strings.Contains(err.Error(), "hunter22") {
		t.Errorf("got %v, want an error without the output", err)
	}
}

// listedTool is a tool whose only repository has the given catalog.
type listedTool struct {
	repo.Tool
	catalog repo.Catalog
	err     error
}

func (listedTool) Name() string    { return "pgbackrest" }
func (listedTool) Repos() []string { return []string{"repo1"} }

func (listedTool) Directory(string) string { return "/backups" }

func (l listedTool) Backups(context.Context, string) (repo.Catalog, error) { return l.catalog, nil }

func marked(context.Context, string) error { return nil }

func withWAL(repo.Catalog) bool { return true }

func (l listedTool) Catalog(context.Context, string) (repo.Catalog, error) { return l.catalog, l.err }

func TestInspectTool_ProtectsRepositoryWithUnlistedWAL(t *testing.T) {
	tool := listedTool{err: repo.ErrUnlistedWAL}
	c, err := inspectTool(t.Context(), tool, marked, withWAL)
	if id := (Identity{ID: "x", CopyOf: "y"}).reconciled(c, false); err != nil || !id.Withheld() {
		t.Errorf("a copy got %+v and error %v, but the repository may hold WAL", id, err)
	}
	tool.catalog.Backups = []backupapi.Backup{{Name: "b", Annotations: map[string]string{repo.OwnerAnnotation: "y"}}}
	if c, err := inspectTool(t.Context(), tool, marked, withWAL); err != nil || c.Owner != "y" {
		t.Errorf("got owner %q and error %v, want y", c.Owner, err)
	}
}

func TestInspectTool_IgnoresSystemBeforeStanzaUpgrade(t *testing.T) {
	old := backupapi.Backup{Name: "old", SystemID: 11, Annotations: map[string]string{repo.OwnerAnnotation: "y"}}
	for system, want := range map[uint64]string{11: "y", 22: ""} {
		tool := listedTool{catalog: repo.Catalog{SystemID: system, Backups: []backupapi.Backup{old}}}
		c, err := inspectTool(t.Context(), tool, marked, withWAL)
		if err != nil || c.Owner != want {
			t.Errorf("system %d: got owner %q and error %v, want %q", system, c.Owner, err, want)
		}
	}
}

// An unmounted directory looks like an unused repository, which any cluster may write to.
func TestInspectTool_DirectoryNeedsMarkerOrBackup(t *testing.T) {
	used := repo.Catalog{Backups: []backupapi.Backup{{Name: "b"}}}
	for name, tc := range map[string]struct {
		marker  error
		catalog repo.Catalog
		want    bool
	}{
		"marked":                   {want: true},
		"not mounted":              {marker: backup.ErrMarkerMissing},
		"a stanza under the mount": {marker: backup.ErrMarkerMissing, catalog: used},
		"no marker yet, and empty": {marker: backup.ErrUnmarked},
		"no marker yet, but used":  {marker: backup.ErrUnmarked, catalog: used, want: true},
	} {
		check := func(context.Context, string) error { return tc.marker }
		if c, err := inspectTool(t.Context(), listedTool{catalog: tc.catalog}, check, withWAL); (err == nil) != tc.want ||
			c.Initialized != tc.want || c.Partial {
			t.Errorf("%s: got %+v and error %v", name, c, err)
		}
	}
}

// secondDown is a tool whose second repository cannot be listed.
type secondDown struct{ listedTool }

func (secondDown) Repos() []string { return []string{"repo1", "repo2"} }

func (s secondDown) Backups(_ context.Context, name string) (repo.Catalog, error) {
	if name == "repo2" {
		return repo.Catalog{}, errors.New("timeout")
	}
	return s.catalog, nil
}

func TestInspectTool_OneRepositoryNamesTheOwner(t *testing.T) {
	tool := secondDown{listedTool{catalog: repo.Catalog{Backups: []backupapi.Backup{
		{Name: "b", Annotations: map[string]string{repo.OwnerAnnotation: "y"}},
	}}}}
	c, err := inspectTool(t.Context(), tool, marked, withWAL)
	other, own := Identity{ID: "x"}.reconciled(c, false), Identity{ID: "y"}.reconciled(c, false)
	if err == nil || !c.Partial || !other.Withheld() || own.Withheld() {
		t.Errorf("got %+v, error %v, and the identities %+v and %+v", c, err, other, own)
	}
}
