package repo

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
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
		"default":  {want: "full=7 full-type=time"},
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
