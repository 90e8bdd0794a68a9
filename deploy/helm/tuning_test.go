package helm_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/tuning"
)

func TestTuning_IsTheDefault(t *testing.T) {
	t.Parallel()
	const off = "settings: {pgha: {tune: false}}"
	tuned := fmt.Sprintf("true %d %s", tuning.MaxConnections, tuning.WALLevel)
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
		"pooler: {enabled: true}":                                       tuning.PoolSize(tuning.MaxConnections, 2),
		"pooler: {enabled: true, replicas: 5}":                          tuning.PoolSize(tuning.MaxConnections, 5),
		"{pooler: {enabled: true}, parameters: {max_connections: 100}}": tuning.PoolSize(100, 2),
		"pooler: {enabled: true, settings: {default_pool_size: 70}}":    70,
	} {
		if text, err := render(values); err != nil || !strings.Contains(text, fmt.Sprintf("default_pool_size=%d", want)) {
			t.Errorf("values %q: default_pool_size is not %d (error: %v)", values, want, err)
		}
	}
}
