package deploy_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestGeneratedFiles_AreCurrent .

// With PGHA_WRITE_REFERENCE, the test rewrites the files.
func TestGeneratedFiles_AreCurrent(t *testing.T) {
	must := func(text string, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	for path, want := range map[string]string{
		"docker/pgha.yml":             imageConfig(t),
		"helm/pgha/defaults.yaml":     chartDefaults(t),
		"haproxy/haproxy.cfg":         must(haproxy.Example()),
		"helm/pgha/haproxy.cfg":       must(haproxy.Chart()),
		"helm/pgha/pgha.lua":          readFile(t, "haproxy/pgha.lua"),
		"prometheus/monitor-role.sql": monitorRoleHeader + profile.MonitorRoleSQL,
	} {
		if got, _ := os.ReadFile(path); string(got) == want {
			continue
		}
		if os.Getenv("PGHA_WRITE_REFERENCE") == "" {
			t.Errorf("%s is out of date: run go generate ./deploy", path)
		} else if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Error(err)
		}
	}
}

const monitorRoleHeader = `-- Generated from internal/profile by make gen.
--
-- Creates the role that postgres_exporter logs in as. Run this as a superuser in the primary's database postgres, then
-- set a password with \password pgha_monitor. It can be run again.
`

var generatedSection = regexp.MustCompile(`(?s)(  # begin generated[^\n]*\n).*?(  # end generated\n)`)

// imageConfig returns the image's file with a new section bootstrap.dcs.
func imageConfig(t *testing.T) string {
	t.Helper()
	settings := profile.Settings()
	config.MergePatch(settings, map[string]any{"pgha": map[string]any{"servers": 1}})
	var section strings.Builder
	for line := range strings.Lines(encodeYAML(t, map[string]any{"dcs": settings})) {
		section.WriteString("  " + line)
	}
	text := readFile(t, "docker/pgha.yml")
	at := generatedSection.FindStringSubmatchIndex(text)
	if at == nil {
		t.Fatal("docker/pgha.yml has no generated section")
	}
	return text[:at[3]] + section.String() + text[at[4]:]
}

// chartDefaults also repeats the default of pgHba, because a template cannot read values.yaml.
func chartDefaults(t *testing.T) string {
	t.Helper()
	var values map[string]any
	readYAML(t, "helm/pgha/values.yaml", &values)
	return "# Code generated from internal/profile and values.yaml by `make gen`. DO NOT EDIT.\n" +
		"# The values override these defaults. tuning applies unless settings.pgha.tune is false.\n" +
		encodeYAML(t, map[string]any{"settings": profile.Settings(), "tuning": profile.Tuning(), "pgHba": values["pgHba"]})
}

func encodeYAML(t *testing.T, value any) string {
	t.Helper()
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	if err := encoder.Encode(value); err != nil {
		t.Fatal(err)
	}
	return text.String()
}
