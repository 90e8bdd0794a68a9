package repo

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup/repo/walgtest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func toolFor(t *testing.T, to, include string, global map[string]any) *pgBackRest {
	t.Helper()
	b, err := config.ParseBackup("pgha.backup",
		map[string]any{"to": to, "pgbackrest": map[string]any{"include": include, "global": global}})
	if err != nil {
		t.Fatal(err)
	}
	return New(b, Local{Scope: "main"}).(*pgBackRest)
}

// Read as days, a number of weekly backups would delete most of them.
func TestConfiguration_UsersRetentionStaysACount(t *testing.T) {
	for name, tt := range map[string]struct {
		global               map[string]any
		file, variable, want string
	}{
		"default":  {},
		"type":     {global: map[string]any{"repo1-retention-full-type": "count"}, want: "full=7 full-type=count"},
		"setting":  {global: map[string]any{"repo1-retention-full": 4}, want: "full=4"},
		"days":     {global: map[string]any{"repo1-retention-full": 30, "repo1-retention-full-type": "time"}, want: "full=30 full-type=time"},
		"file":     {file: "[global]\nrepo1-retention-full = 4\n"},
		"variable": {variable: "4"},
	} {
		t.Setenv("PGBACKREST_REPO1_RETENTION_FULL", tt.variable)
		include := t.TempDir()
		if err := os.WriteFile(include+"/own.conf", []byte(tt.file), 0o600); err != nil {
			t.Fatal(err)
		}
		text := string(toolFor(t, "/backups", include, tt.global).configuration())
		if got := strings.Join(regexp.MustCompile(`full.*=.*`).FindAllString(text, -1), " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestLocation_IgnoresOtherSettings(t *testing.T) {
	base := toolFor(t, "s3://b/p", "/none", nil)
	tuned := toolFor(t, "s3://b/p", "/none", map[string]any{"repo1-retention-full": 1})
	if tuned.Location("repo1") != base.Location("repo1") || tuned.Retention() == base.Retention() {
		t.Error("a retention must change Retention, and not Location")
	}
	for _, to := range []string{"s3://b/q", "s3://b/p?endpoint=other", "s3://c/p", "gs://b/p", "/p"} {
		if other := toolFor(t, to, "/none", nil); other.Location("repo1") == base.Location("repo1") ||
			other.Retention() != base.Retention() {
			t.Errorf("%s must change Location, and not Retention", to)
		}
	}
}

// checkRetention takes backups as another program and as pgha would, and lets a month pass. section has no retention,
// and keepOne is the same with a retention of one full backup.
func checkRetention(t *testing.T, section, keepOne any) {
	t.Helper()
	ctx, f := t.Context(), newFixture(t, section)
	must(t, f.Init(ctx))
	backUp := func(member string) string {
		o := BackupOptions{Type: backupapi.Full}
		if member != "" {
			o.Annotations = map[string]string{MemberAnnotation: member}
		}
		must(t, f.Backup(ctx, o))
		all := f.catalog(t).Backups
		return all[len(all)-1].Name
	}
	later := f.local
	later.Now = func() time.Time { return time.Now().AddDate(0, 1, 0) }
	expire := func(section any, l Local, deletesWAL bool, want ...string) {
		t.Helper()
		settings, err := config.ParseBackup("pgha.backup", section)
		must(t, err)
		l.Dir = pgtest.Dir(t)
		tool, before := New(settings, l), f.catalog(t)
		must(t, tool.Prepare())
		if tool.Name() == "pgbackrest" {
			pgtest.Chown(t, l.Dir+"/pgbackrest.conf")
		}
		announced, err := tool.Expiring(ctx, "")
		must(t, err)
		if n := len(f.catalog(t).Backups); n != len(before.Backups) {
			t.Fatalf("the preview has left %d backups of %d", n, len(before.Backups))
		}
		must(t, tool.Expire(ctx, ""))
		after := f.catalog(t)
		var gone []string
		for _, b := range before.Backups {
			if !slices.ContainsFunc(after.Backups, func(left backupapi.Backup) bool { return left.Name == b.Name }) {
				gone = append(gone, b.Name)
			}
		}
		if !slices.Equal(gone, want) || !slices.Equal(announced.Backups, want) {
			t.Errorf("announced %v and deleted %v, want %v", announced.Backups, gone, want)
		}
		deleted := after.Segments[0].Start != before.Segments[0].Start
		if tool.Name() == "pgbackrest" && deleted != deletesWAL || after.Window(0).NeedsBackup() {
			t.Errorf("the WAL was %v, and is %v", before.Ranges(), after.Ranges())
		}
	}
	foreign, first, second := backUp(""), backUp("a"), backUp("a")
	expire(section, f.local, false)
	expire(section, later, false, first)
	if spared, err := f.Spared(ctx, ""); err != nil || !slices.Equal(spared, []string{foreign}) {
		t.Errorf("got the spared backups %v and error %v, want %s", spared, err, foreign)
	}
	expire(keepOne, f.local, true, foreign)
	backUp("a")
	expire(section, f.local, false)
	expire(section, later, true, second)
}

func TestPgBackRest_DefaultRetentionDeletesOnlyOwnBackups(t *testing.T) {
	dir := pgtest.Dir(t)
	calls := wrapPgBackRest(t, "")
	checkRetention(t, map[string]any{"to": dir}, pgBackRestIn(dir))
	checkDocumented(t, calls())
}

func TestWALG_DefaultRetentionDeletesOnlyOwnBackups(t *testing.T) {
	t.Setenv("PATH", walgtest.Path(t))
	env := map[string]any{"WALG_FILE_PREFIX": pgtest.Dir(t)}
	checkRetention(t, map[string]any{"wal-g": map[string]any{"env": env}},
		map[string]any{"wal-g": map[string]any{"env": env, "keep": 1}})
}

func TestDirectory_OnlyForLocalStorage(t *testing.T) {
	remote := t.TempDir()
	must(t, os.WriteFile(remote+"/own.conf", []byte("[global]\nrepo1-host = backup\n"), 0o600))
	for _, tt := range [][3]string{{"/backups", "/none", "/backups"}, {"s3://b/p", "/none", ""}, {"/backups", remote, ""}} {
		if got := toolFor(t, tt[0], tt[1], nil).Directory(""); got != tt[2] {
			t.Errorf("%s with the files in %s: got %q, want %q", tt[0], tt[1], got, tt[2])
		}
	}
}

func TestIncludedOptions_IgnoreOtherStanzas(t *testing.T) {
	include := t.TempDir()
	p := toolFor(t, "/backups", include, nil)
	text := "[other]\nrepo1-retention-full=2\n[" + p.stanza() + ":backup]\r\nstart-fast=n\r\n"
	must(t, os.WriteFile(include+"/own.conf", []byte(text), 0o600))
	if got := p.includedOptions(); got["repo1-retention-full"] != "" || got["start-fast"] != "n" {
		t.Errorf("got %q", got)
	}
}
