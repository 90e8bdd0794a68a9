package kube_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/profile"
)

func TestTuning_IsTheDefault(t *testing.T) {
	t.Parallel()
	const off = "settings: {pgha: {tune: false}}"
	tuned := fmt.Sprintf("true %d %s", profile.MaxConnections, profile.WALLevel)
	for _, tt := range []struct {
		values []string
		want   string
	}{
		{[]string{""}, tuned},
		{[]string{"", "replicas: 2"}, tuned},
		{[]string{"parameters: {max_connections: 50}"}, "true 50 logical"},
		{[]string{off}, "false <nil> <nil>"},
		{[]string{off, ""}, tuned},
	} {
		settings := settingsAfter(t, tt.values...)
		own, _ := settings["pgha"].(map[string]any)
		parameters, _ := settings["postgresql"].(map[string]any)["parameters"].(map[string]any)
		if got := fmt.Sprintf("%v %v %v", own["tune"], parameters["max_connections"], parameters["wal_level"]); got != tt.want {
			t.Errorf("values %q: got %s, want %s", tt.values, got, tt.want)
		}
	}
}

func TestPooler_PoolsFitMaxConnections(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]int{
		"pooler: {enabled: true}":                                       tuning.PoolerConnections(profile.MaxConnections, 2),
		"pooler: {enabled: true, replicas: 1}":                          tuning.PoolerConnections(profile.MaxConnections, 2),
		"pooler: {enabled: true, replicas: 5}":                          tuning.PoolerConnections(profile.MaxConnections, 5),
		"{pooler: {enabled: true}, parameters: {max_connections: 100}}": tuning.PoolerConnections(100, 2),
	} {
		text, err := render(values)
		for _, format := range []string{"--max-server-connections=%d\n", `MAX_LOCAL_CLIENTS, value: "%d"`} {
			if !strings.Contains(text, fmt.Sprintf(format, want)) {
				t.Errorf("values %q: %q is not %d (error: %v)", values, format, want, err)
			}
		}
	}
}
