package kube_test

import (
	"encoding/json"
	"fmt"
	"reflect"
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

func TestDurability_DependsOnValues(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"":                                      "quorum true",
		"strict: true":                          "quorum true",
		"strict: false":                         "quorum false",
		"synchronousMode: true":                 "on true",
		"synchronousMode: 'off'":                "off false",
		"synchronousMode: false":                "off false",
		"shutdown: true":                        "quorum true",
		"replicas: 1":                           "quorum false",
		"replicas: 2":                           "quorum false",
		"{replicas: 2, strict: true}":           "quorum true",
		"{replicas: 2, synchronousMode: 'off'}": "off false",

		"{replicas: 2, instances: [{name: west, tags: {nosync: false}}]}":                  "quorum true",
		"{replicas: 1, instances: [{name: reports, replicas: 2, tags: {nostream: 'on'}}]}": "quorum false",
		"{replicas: 2, instances: [{name: reports, tags: {sync_priority: 0}}]}":            "quorum false",
	} {
		settings := settingsAfter(t, values)
		if got := fmt.Sprintf("%v %v", settings["synchronous_mode"], settings["synchronous_mode_strict"]); got != want {
			t.Errorf("values %q: the mode and strictness are %s, want %s", values, got, want)
		}
	}
}

func TestSettings_DoNotDependOnEarlierValues(t *testing.T) {
	t.Parallel()
	effective := func(values ...string) config.Dynamic {
		text, _ := json.Marshal(settingsAfter(t, values...)) //nolint:errchkjson // it was decoded from JSON
		d, _, err := config.ParseDynamic(text)
		if err != nil {
			t.Fatal(err)
		}
		d.Raw = nil
		return d
	}
	for _, history := range [][]string{
		{"", "synchronousMode: quorum", ""},
		{"", "{synchronousMode: 'off', strict: false}", ""},
		{"replicas: 1", ""},
		{"", "replicas: 1", ""},
		{"", "replicas: 2"},
		{"", "parameters: {max_connections: 500, wal_level: replica, work_mem: 1GB}", ""},
		{"", "settings: {pgha: {tune: true}}", ""},
		{"", "settings: {pgha: {tune: false}}"},
		{"settings: {pgha: {tune: false}}", ""},
		{"", "settings: {failsafe_mode: null, postgresql: null, ttl: null, loop_wait: null, retry_timeout: null}"},
	} {
		if got, want := effective(history...), effective(history[len(history)-1]); !reflect.DeepEqual(got, want) {
			t.Errorf("values %q: the settings are\n%+v\nbut a new cluster has\n%+v", history, got, want)
		}
	}
}
