package helm_test

import (
	"encoding/json"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// settingsAfter returns the dynamic configuration of a cluster that was installed, and then upgraded with each further
// set of values.
func settingsAfter(t *testing.T, values ...string) (document map[string]any) {
	t.Helper()
	text, err := memberConfig(t, values[0]).InitialDynamic()
	for _, upgraded := range values[1:] {
		if err == nil {
			text, _, err = config.Declare(text, memberConfig(t, upgraded).Pgha.Declared)
		}
	}
	if err == nil {
		err = json.Unmarshal(text, &document)
	}
	if err != nil {
		t.Fatal(err)
	}
	return document
}

func TestStrict_DefaultAppliesOnlyToNewClusters(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		values []string
		strict bool
	}{
		{[]string{""}, true},
		{[]string{"synchronousMode: quorum"}, true},
		{[]string{"synchronousMode: 'off'"}, false},
		{[]string{"{replicas: 2, synchronousMode: quorum}"}, false},
		{[]string{"strict: false", ""}, false},
		{[]string{"", "replicas: 2"}, true},
		{[]string{"", "replicas: 1"}, false},
		{[]string{"", "{replicas: 1, instances: [{name: reports, tags: {nosync: true}}]}"}, false},
		{[]string{"{replicas: 1, instances: [{name: reports, replicas: 2, tags: {nostream: 'on'}}]}"}, false},
		{[]string{"{replicas: 2, instances: [{name: reports, tags: {sync_priority: 0}}]}"}, false},
		{[]string{"{replicas: 2, instances: [{name: west, tags: {nosync: false}}]}"}, true},
	} {
		if got := settingsAfter(t, tt.values...)["synchronous_mode_strict"]; (got == true) != tt.strict {
			t.Errorf("values %q: synchronous_mode_strict is %v", tt.values, got)
		}
	}
}

func TestSynchronousMode_DefaultAppliesOnlyToNewClusters(t *testing.T) {
	t.Parallel()
	const (
		off  = "synchronousMode: 'off'" // what the chart used to declare by default
		none = "no upgrade"
	)
	for _, tt := range []struct {
		installed, upgraded string
		quorum              bool
	}{
		{"", none, true},
		{"{replicas: 2, instances: [{name: west}]}", none, true},
		{"replicas: 2", none, false},
		{off, none, false},
		{"synchronousMode: false", none, false},
		{off, "", false},
		{"replicas: 2", "", false},
		{"", "replicas: 2", true},
		{"", off, false},
		{off, "synchronousMode: quorum", true},
	} {
		values := []string{tt.installed}
		if tt.upgraded != none {
			values = append(values, tt.upgraded)
		}
		document := settingsAfter(t, values...)
		if mode := document["synchronous_mode"]; (mode == "quorum") != tt.quorum {
			t.Errorf("installed with {%s}, upgraded with {%s}: synchronous_mode is %v", tt.installed, tt.upgraded, mode)
		}
	}
}
