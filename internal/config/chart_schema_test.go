package config

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestChartSchema_MatchesSettings .

const chartSchemaFile = "../../deploy/helm/pgha/templates/_settings_schema.tpl"

// chartRule returns a pattern for the JSON form of a setting, and the remedy for a value that does not match it. The
// pattern is empty if the chart cannot check the setting. It checks no ranges, because the agents adjust such values.
func chartRule(s setting) (pattern, remedy string) {
	const (
		number = `[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?`
		flag   = `true|false|on|off|yes|no|1|0`
		time   = `(` + number + ` *(ns|us|µs|ms|s|sec|m|min|h|d)?)+`
	)
	scalar := func(text string) string { return `(?i)^"? *(` + text + `) *"?$` }
	switch s.value.(type) {
	case timing:
		return scalar(number), "expected a number of seconds without a unit"
	case integer[int], integer[Bytes]:
		return scalar(number), "expected a whole number without a unit"
	case boolean:
		return scalar(flag), "expected true or false"
	case duration, failoverTimeout:
		return scalar(time), "expected a number of seconds, or a time such as 700ms or 5min"
	case optionalDuration:
		return scalar(flag + "|" + time), "expected true, false or a time such as 30s"
	case syncMode:
		return scalar(flag + "|quorum"), "expected on, off or quorum"
	case failoverMethod:
		return `(?i)^"(quorum|time)"$`, "expected quorum or time"
	case custom[PostgresOptions]:
		return `^[{]`, "expected a mapping"
	case custom[int]:
		return `^"?\d\d"?$`, "expected a " + s.value.accepts()
	}
	return "", ""
}

// With PGHA_WRITE_REFERENCE, the test rewrites the file.
func TestChartSchema_MatchesSettings(t *testing.T) {
	var b strings.Builder
	b.WriteString("{{/* Code generated from internal/config/settings.go by `make gen`. DO NOT EDIT. */}}\n" +
		"{{- define \"pgha.settingsSchema\" -}}\n")
	for _, s := range clusterSettings(&Dynamic{}) {
		if pattern, remedy := chartRule(s); pattern != "" {
			for _, name := range s.names() {
				fmt.Fprintf(&b, "%s:\n  pattern: '%s'\n  remedy: %s\n", name, pattern, remedy)
			}
		}
	}
	b.WriteString("{{- end }}\n")
	if os.Getenv("PGHA_WRITE_REFERENCE") != "" {
		if err := os.WriteFile(chartSchemaFile, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := os.ReadFile(chartSchemaFile); string(got) != b.String() {
		t.Errorf("%s is out of date: run go generate ./internal/config", chartSchemaFile)
	}
}

// The chart accepts every value that the agents use, and refuses every value for which they reject the configuration.
func TestChartSchema_AgreesWithTheParser(t *testing.T) {
	samples := strings.Split(`30|0|-1|1.5|1e2|"30"|" 30 "|"30s"|"5 min"|"1m30s"|"700ms"|"1MB"|"abc"|""|true|false|`+
		`"on"|"Off"|"yes"|"quorum"|"Time"|[]|[1]|{"use_slots":true}`, "|")
	for _, s := range clusterSettings(&Dynamic{}) {
		pattern, _ := chartRule(s)
		if pattern == "" {
			if s.value != nil && !strings.Contains(fmt.Sprintf("%T", s.value), "custom") {
				t.Errorf("%s: chartRule lacks the type %T", s.key, s.value)
			}
			continue
		}
		for _, sample := range samples {
			doc := fmt.Sprintf(`{%q:%s}`, s.key, sample)
			if section, key, nested := strings.Cut(s.key, "."); nested {
				doc = fmt.Sprintf(`{%q:{%q:%s}}`, section, key, sample)
			}
			_, warnings, err := ParseDynamic([]byte(doc))
			used := err == nil && (len(warnings) == 0 || warnings[0].Fault == "")
			if accepted := regexp.MustCompile(pattern).MatchString(sample); accepted && err != nil || !accepted && used {
				t.Errorf("%s: the chart accepts it: %t; the agents report %v, %v", doc, accepted, warnings, err)
			}
		}
	}
}
