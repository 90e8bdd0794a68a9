package convert

import (
	"fmt"
	"testing"
)

func TestConvert_KeepsImplicitDefaults(t *testing.T) {
	const (
		zalando  = "kind: postgresql\nmetadata: {name: a}\nspec:\n  resources: {limits: {memory: 15Gi}}\n  postgresql: "
		exporter = pgoCluster + "  monitoring: {pgmonitor: {exporter: {}}}\n"
	)
	for _, c := range []struct{ document, parameter, want string }{
		{zalando + "{version: '17'}", preloadLibraries, statStatements},
		{zalando + "{version: '17'}", "shared_buffers", "3072MB"},
		{zalando + "{version: '17'}", "max_connections", "512"},
		{zalando + "{version: '17', parameters: {max_connections: '50'}}", "max_connections", "50"},
		{zalando + "{version: '17', parameters: {shared_preload_libraries: pg_cron}}", preloadLibraries, "pg_cron"},
		{"replicaCount: 3", preloadLibraries, statStatements},
		{pgoCluster, "wal_level", "logical"},
		{pgoCluster, preloadLibraries, "<nil>"},
		{exporter, preloadLibraries, statStatements},
		{exporter + "  config: {parameters: {shared_preload_libraries: pg_cron}}", preloadLibraries, statStatements + ",pg_cron"},
	} {
		r, err := Convert([]byte(c.document), "")
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(section(r.Values, "parameters")[c.parameter]); got != c.want {
			t.Errorf("%s is %s, want %s, for:\n%s", c.parameter, got, c.want, c.document)
		}
	}
}

func TestConvert_KeepsDefaultLocale(t *testing.T) {
	const (
		zalando  = "kind: postgresql\nmetadata: {name: a}\nspec:\n  postgresql: {version: '17'}\n"
		standard = "[map[encoding:UTF8] data-checksums map[locale:en_US.UTF-8]]"
	)
	for _, c := range []struct{ document, want string }{
		{zalando, standard},
		{pgoCluster, standard},
		{"replicaCount: 3", standard},
		{zalando + "  patroni: {initdb: {lc-collate: C}}", "[map[lc-collate:C] map[locale:en_US.UTF-8]]"},
		{zalando + "  patroni: {initdb: {locale: C}}", "[map[locale:C]]"},
		{zalando + "  patroni: {initdb: {no-locale: 'true'}}", "[no-locale]"},
	} {
		r, err := Convert([]byte(c.document), "")
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(r.Values["initdb"]); got != c.want {
			t.Errorf("got %s, want %s, for:\n%s", got, c.want, c.document)
		}
	}
}
