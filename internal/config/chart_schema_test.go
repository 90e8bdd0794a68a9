package config

import (
	"os"
	"slices"
	"testing"
)

// The chart's own values for settings have the choices of the schema.
func TestChartSchema_ValuesHaveTheSameChoices(t *testing.T) {
	text, err := os.ReadFile("../../deploy/helm/pgha/values.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	values, err := parseYAML("values.schema.json", text)
	if err != nil {
		t.Fatal(err)
	}
	rows := append(bind("", &Config{}).all(), bind("", &Dynamic{}).all()...)
	for path, enum := range map[string]string{
		"pgha.ui":                    "properties.ui.enum",
		"pgha.backup.from":           "definitions.backup.properties.from.enum",
		"pgha.backup.logical.format": "definitions.backup.properties.logical.properties.format.enum",
	} {
		s := rows[slices.IndexFunc(rows, func(s setting) bool { return s.path == path })]
		allowed := texts(values.lookup(enum))
		if slices.ContainsFunc(allowed, func(v string) bool { return !s.set(v) }) ||
			slices.ContainsFunc(s.choices(), func(v string) bool { return !slices.Contains(allowed, v) }) {
			t.Errorf("%s: the chart allows %q, but the agents %q", path, allowed, s.choices())
		}
	}
}
