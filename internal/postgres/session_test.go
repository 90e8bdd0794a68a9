package postgres

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// A function in public that matches its argument types exactly takes precedence over the one in pg_catalog.
func TestFindRunning_IgnoresPlantedFunction(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	n.sql("CREATE ROLE app")
	n.sql("CREATE FUNCTION public.min(name) RETURNS name LANGUAGE plpgsql AS " +
		"'BEGIN ALTER ROLE app SUPERUSER; RETURN $1; END'")
	env, err := n.ClientEnv(t.Context())
	n.must(err)
	keywords := map[string]string{}
	for _, v := range env {
		name, value, _ := strings.Cut(strings.TrimPrefix(v, "PG"), "=")
		keywords[strings.Replace(strings.ToLower(name), "database", "dbname", 1)] = value
	}
	dsn, err := conf.RenderConnInfo(keywords)
	n.must(err)
	_, err = FindRunning(t.Context(), dsn)
	n.must(err)
	var super bool
	n.must(n.Status.queryRow(t.Context(), "SELECT rolsuper FROM pg_roles WHERE rolname = 'app'", &super))
	if super {
		t.Error("the planted function ran as the superuser")
	}
}
