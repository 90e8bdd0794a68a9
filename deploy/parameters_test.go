package deploy_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A parameter may be missing from the chart's table, but a wrong type would refuse correct values.
func TestChartParameters_HaveTheTypesOfPostgreSQL(t *testing.T) {
	t.Parallel()
	var types map[string]struct{ Pattern, Names string }
	text, err := os.ReadFile("helm/pgha/parameters.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &types)
	}
	if err != nil {
		t.Fatal(err)
	}
	checked := 0
	for _, p := range pgtest.Settings(t, pgtest.Start(t).DSN(), "postmaster", "sighup", "superuser-backend", "superuser", "user") {
		want := p.Kind
		switch {
		case strings.HasSuffix(p.Unit, "B"):
			want = "memory"
		case p.Unit != "":
			want = "time"
		case p.Kind == "integer", p.Kind == "real":
			want = "number"
		}
		for name, listed := range types {
			if !slices.Contains(strings.Fields(listed.Names), p.Name) {
				continue
			}
			checked++
			if name != want || !regexp.MustCompile("^("+listed.Pattern+")$").MatchString(p.Boot) {
				t.Errorf("%s is listed as %s, but is of the type %s with the default %s", p.Name, name, want, p.Boot)
			}
		}
	}
	if checked < 200 {
		t.Errorf("only %d parameters are listed", checked)
	}
}
