package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func withNotify(t *testing.T, section string) (path string, firstLine int) {
	t.Helper()
	base, err := os.ReadFile("testdata/good/minimal.yml")
	if err != nil {
		t.Fatal(err)
	}
	text := string(base) + "pgha:\n  notify:\n"
	path = filepath.Join(t.TempDir(), "pgha.yml")
	if err := os.WriteFile(path, []byte(text+"    "+section+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path, strings.Count(text, "\n") + 1
}

func TestNotify_InvalidSettingsNameTheirLine(t *testing.T) {
	for section, want := range map[string]string{
		"ntfyy: {url: 'http://h/s3cret'}":                          "pgha.notify.ntfyy: unknown key",
		"ntfy: {url: 'http://h/', tokn: s3cret}":                   "pgha.notify.ntfy.tokn: unknown key",
		"min_severity: error":                                      `pgha.notify.min_severity: "error"`,
		"ntfy: http://h/s3cret":                                    "pgha.notify.ntfy: a single value",
		"webhook: {url: h/s3cret}":                                 "pgha.notify.webhook.url: expected a URL",
		"webhook: {token: s3cret}":                                 "pgha.notify.webhook: expected url or url_file",
		"webhook: {url: 'http://h/', url_file: /u}":                "pgha.notify.webhook.url_file: given together",
		"webhook: {url: 'http://h/', token_file: s3cret}":          "pgha.notify.webhook.token_file: expected an absolute",
		"webhook: {url_file: /u, token: s3cret, token_file: /tok}": "pgha.notify.webhook.token_file: given together",
	} {
		path, line := withNotify(t, section)
		_, err := Load(path, nil)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") ||
			!strings.Contains(err.Error(), "pgha.yml:"+textOf(line)) {
			t.Errorf("%s: got %v, want %q in line %d, without the secret", section, err, want, line)
		}
	}
}

func TestNotify_SecretsFromEnvironmentAreHidden(t *testing.T) {
	path, _ := withNotify(t, "ntfy: {url: 'https://h/s3cret'}")
	environ := []string{"PGHA_NOTIFY_NTFY_TOKEN=s3cret"}
	c, err := Load(path, environ)
	if err != nil || c.Pgha.Notify.Ntfy.Token.Reveal() != "s3cret" || len(c.Warnings) > 0 {
		t.Fatalf("got %+v, %v", c, err)
	}
	if printed, err := Print(path, environ); err != nil || strings.Contains(string(printed), "s3cret") {
		t.Errorf("got %s, %v", printed, err)
	}
}
