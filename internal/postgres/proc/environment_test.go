package proc

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestFilterEnvironment_WithholdsOverridesAndSecrets(t *testing.T) {
	allowed := []string{
		"PGBACKREST_STANZA", "PGBACKREST_REPO1_S3_KEY", "PGBOUNCER_DATABASE", "PG_OOM_ADJUST_FILE", "PGX", "AWS_REGION",
		"AWS_SECRET_ACCESS_KEY", "WALG_S3_PREFIX",
		"http_proxy", "LD_PRELOAD", "LD_LIBRARY_PATH", "SSL_CERT_FILE", "TZ", "LANG", "LC_ALL", "KRB5CCNAME",
		"PATRONI_SCOPE", "PATRONI_NAME",
		"PGHA_NAME", "POSTGRES_DB", "APP_PASSWORD", "CREDENTIALS_DIRECTORY",
	}
	blocked := []string{
		"PGHOST", "PGPORT", "PGUSER", "PGPASSWORD", "PGSERVICE", "PGOPTIONS", "PGDATA", "PGSSLROOTCERT",
		"NOTIFY_SOCKET", "WATCHDOG_USEC",
		"PATRONI_SUPERUSER_PASSWORD", "PATRONI_REPLICATION_SSLPASSWORD", "PGHA_RESTAPI_PASSWORD",
		"PATRONI_CTL_KEYFILE_PASSWORD", "PATRONI_ETCD3_PASSWORD",
		"PATRONI_ETCD3_URL", "PATRONI_ETCD3_PROXY", "PATRONI_CONSUL_TOKEN", "PATRONI_CONFIGURATION",
		"PGHA_CONFIGURATION", "POSTGRES_PASSWORD",
	}
	var environ []string
	for _, name := range slices.Concat(allowed, blocked) {
		environ = append(environ, name+"=a=b")
	}
	given, withheld := filterEnvironment(environ)
	if want := environ[:len(allowed)]; !slices.Equal(given, want) || !slices.Equal(withheld, blocked) {
		t.Errorf("given %q\nwithheld %q", given, withheld)
	}
	if given, _ := filterEnvironment(nil); given == nil {
		t.Error("got nil, which would inherit the fencer's environment")
	}
}

// The names are read from the installed libpq, because a new version may add variables.
func TestOverrideVariables_CoverLibpq(t *testing.T) {
	paths, err := filepath.Glob("/usr/lib/*/libpq.so.5")
	if err != nil || len(paths) == 0 {
		t.Fatalf("libpq is not installed: %v", err)
	}
	library, err := os.ReadFile(paths[0])
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, m := range regexp.MustCompile(`\x00(PG[A-Z_]+)\x00`).FindAllSubmatch(library, -1) {
		name := string(m[1])
		if strings.HasPrefix(name, "PGRES_") || strings.HasPrefix(name, "PGEVT_") { // results and events
			continue
		}
		if found++; !slices.Contains(overrideVariables(), name) {
			t.Errorf("%s is read by libpq but not withheld", name)
		}
	}
	if found < 20 {
		t.Errorf("only %d names found in %s", found, paths[0])
	}
}

func TestWithEnglishMessages_KeepsOtherLocaleCategories(t *testing.T) {
	for _, test := range []struct{ given, want string }{
		{"", "LC_MESSAGES=C"},
		{"LANG=de_DE.UTF-8 A=1 LANGUAGE=de PG_COLOR=always", "LANG=de_DE.UTF-8 A=1 LC_MESSAGES=C"},
		{"LANG=C LC_COLLATE=sv_SE LC_MESSAGES=de_DE", "LANG=C LC_COLLATE=sv_SE LC_MESSAGES=C"},
		{"LANG=C LC_COLLATE=sv_SE LC_ALL=fr_FR", "LANG=fr_FR LC_MESSAGES=C"},
	} {
		if got := strings.Join(withEnglishMessages(strings.Fields(test.given)), " "); got != test.want {
			t.Errorf("%s: got %s, want %s", test.given, got, test.want)
		}
	}
}
