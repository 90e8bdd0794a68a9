package declaration

import (
	"slices"
	"testing"
)

func TestPlanDatabase_Owner(t *testing.T) {
	have := catalog{roles: roles("app", "boss"), databases: shop("app")}
	runPlans(t, map[string]planCase{
		"same":    {declared: "databases: [{name: shop, owner: app}]", have: have},
		"omitted": {declared: "databases: [{name: shop}]", have: have},
		"unknown": {declared: "databases: [{name: shop, owner: bos}]", have: have, refused: "no such role"},
		"another": {
			declared: "databases: [{name: shop, owner: boss}]", have: have, want: []string{`ALTER DATABASE "shop" OWNER TO "boss"`},
		},
	})
}

func TestPlanDatabase_RefusesWhatCannotBeInstalled(t *testing.T) {
	const declared = "databases: [{name: shop, extensions: [postgis]}]"
	runPlans(t, map[string]planCase{
		"missing package": {declared: declared, refused: "does not have this extension"},
		"no connections": {
			declared: declared, refused: "does not allow connections",
			have: catalog{databases: []database{{Name: "shop", ConnectionLimit: -1}}, extensions: []string{"postgis"}},
		},
	})
}

func TestPlanWork_RunsScriptOnceAndOnlyInEmptyDatabase(t *testing.T) {
	const script = "SELECT 1"
	for name, tc := range map[string]struct {
		script, marker string
		limit          int
		empty          bool

		wantMarker string // markerDone runs the script
		wantOpen   bool
	}{
		"interrupted creation":          {script: script, limit: creationLimit, empty: true, wantMarker: markerDone, wantOpen: true},
		"failed script":                 {script: script, marker: markerCreating, empty: true, wantMarker: markerDone, wantOpen: true},
		"interrupted without a script":  {marker: markerCreating, empty: true, wantMarker: markerNone, wantOpen: true},
		"created by hand":               {script: script, limit: -1, empty: true, wantMarker: markerDone},
		"script added later":            {script: script, marker: markerNone, limit: -1, empty: true, wantMarker: markerDone},
		"has tables":                    {script: script, limit: -1, wantMarker: markerSkipped},
		"emptied after the script":      {script: script, marker: markerDone, limit: -1, empty: true},
		"emptied after the skip":        {script: script, marker: markerSkipped, limit: -1, empty: true},
		"closed by an operator":         {script: script, marker: markerNone, empty: true},
		"created closed by an operator": {script: script, empty: true},
		"closed, with tables":           {script: script},
		"filled while incomplete":       {script: script, marker: markerCreating, wantMarker: markerSkipped},
	} {
		p := newPlanner(t, "databases: [{name: shop, init_sql: '"+tc.script+"'}]",
			catalog{databases: []database{{Name: "shop", Owner: "app", ConnectionLimit: tc.limit, Marker: tc.marker}}})
		work := p.planWork("", p.decl.Databases[0], content{empty: tc.empty})
		if work.marker != tc.wantMarker || work.open != tc.wantOpen || work.statement() != "" {
			t.Errorf("%s: got %+v", name, work)
		}
		if (len(p.Changes) > 0) != (tc.wantMarker != "") {
			t.Errorf("%s: got changes %q", name, changes(p))
		}
	}
}

func TestPlanWork_InstallsOnlyMissingExtensions(t *testing.T) {
	p := newPlanner(t, "databases: [{name: shop, extensions: [hstore, pg_trgm]}]",
		catalog{databases: shop("app"), extensions: []string{"pg_trgm"}})
	work := p.planWork("", p.decl.Databases[0], content{extensions: []string{"hstore", "unlisted"}})
	if !slices.Equal(work.install, []string{"pg_trgm"}) || len(p.refused) > 0 {
		t.Errorf("installs %q, refuses %v", work.install, p.refused)
	}
}

func TestPlanDatabaseDrop_OnlyIfUnused(t *testing.T) {
	const declared = "databases: [{name: shop, state: absent}]"
	runPlans(t, map[string]planCase{
		"unused": {declared: declared, have: catalog{databases: shop("app")}, want: []string{"drop database shop"}},
		"in use": {
			declared: declared, refused: "in use by open sessions, replication slot cdc",
			have: catalog{databases: shop("app"), databaseUses: map[string][]string{"shop": {"open sessions", "replication slot cdc"}}},
		},
		"the agent's database": {
			declared: "databases: [{name: agent, state: absent}]", have: catalog{databases: []database{{Name: "agent"}}},
			refused: "postgresql.database",
		},
	})
}
