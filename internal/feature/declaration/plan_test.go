package declaration

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
)

// storedLogin is a store that returns the same result for every role. A plan must not call Save or Remove.
type storedLogin struct {
	credential.LoginStore
	login credential.Login
	err   error
}

func (s storedLogin) Load(context.Context, string) (credential.Login, error) { return s.login, s.err }

func (storedLogin) Location(role string) string { return "/credentials/" + role }

func parse(t *testing.T, text string) *config.Declaration {
	t.Helper()
	d, err := config.ParseDeclaration("cluster.yml", []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// newPlanner returns a planner without a connection. The server's version is 16 unless have has another.
func newPlanner(t *testing.T, text string, have catalog) *planner {
	t.Helper()
	local := config.Default()
	users := &local.PostgreSQL.Authentication
	users.Replication.Username, users.Rewind.Username = "replicator", "rewinder"
	local.PostgreSQL.Database, local.Pgha.Poolers.User = "agent", "bouncer"
	if have.major == 0 {
		have.major = 16
	}
	return &planner{decl: parse(t, text), local: local, loginStore: storedLogin{}, have: &have}
}

// statements returns the planned steps, without the random verifiers.
func statements(p *planner) []string {
	list := slices.Concat(p.roleSQL, p.revokeSQL, p.grantSQL)
	for _, work := range p.databases {
		if sql := work.statement(); sql != "" {
			list = append(list, sql)
		}
	}
	list = append(list, p.privilegeSQL...)
	for _, s := range p.schemas {
		list = append(list, "schema "+s.role+" in "+s.database)
	}
	for _, name := range p.dropDatabases {
		list = append(list, "drop database "+name)
	}
	list = append(list, p.dropRoleSQL...)
	verifier := regexp.MustCompile(`'SCRAM-SHA-256\$[^']+'`)
	for i, sql := range list {
		list[i] = strings.TrimSpace(verifier.ReplaceAllString(sql, "VERIFIER"))
	}
	return list
}

func changes(p *planner) (lines []string) {
	for _, c := range p.Changes {
		lines = append(lines, c.String())
	}
	return lines
}

func expect(t *testing.T, got, want []string) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

// planCase expects either exactly the statements in want, or a refusal that contains the text in refused.
type planCase struct {
	declared string
	have     catalog
	want     []string
	refused  string
}

func runPlans(t *testing.T, cases map[string]planCase) {
	t.Helper()
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			p := newPlanner(t, tc.declared, tc.have)
			err := p.compare(t.Context())
			if tc.refused != "" {
				if _, ok := errors.AsType[config.Problems](err); !ok || !strings.Contains(err.Error(), tc.refused) {
					t.Errorf("got %v, want a refusal with %q", err, tc.refused)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			expect(t, statements(p), tc.want)
			// pghactl applies a plan only if it has changes, and prompts only for those that drop something.
			drops := slices.ContainsFunc(tc.want, func(s string) bool { return strings.HasPrefix(strings.ToUpper(s), "DROP") })
			if (len(p.Changes) > 0) != (len(tc.want) > 0) || p.Drops() != drops {
				t.Errorf("the changes %q do not describe the statements", changes(p))
			}
		})
	}
}

func roles(names ...string) (list []role) {
	for _, name := range names {
		list = append(list, role{Name: name, ConnectionLimit: -1})
	}
	return list
}

// shop returns a list with one database that is open to clients.
func shop(owner string, granted ...string) []database {
	return []database{{Name: "shop", Owner: owner, AllowsSessions: true, ConnectionLimit: -1, Granted: granted}}
}

// The example in docs/how-to/roles-and-databases.md is part of this input and output.
func TestPlan_ExampleOfTheGuide(t *testing.T) {
	p := newPlanner(t, `
roles:
  - {name: shop, password: generate}
  - {name: report, password: generate, in: [pg_read_all_data], databases: [shop]}
  - {name: old, state: absent}
databases:
  - {name: shop, owner: shop, extensions: [pg_trgm], init_sql: "SELECT 1"}
`, catalog{roles: roles("old", "pg_read_all_data"), extensions: []string{"pg_trgm"}})
	if err := p.compare(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect(t, changes(p), []string{
		"+ role shop: login, generate a password",
		"+ role report: login, generate a password",
		"~ role report: grant membership in pg_read_all_data",
		"~ role report: grant all privileges on database shop",
		"- role old",
		"+ database shop: owner shop",
		"~ database shop: create extension pg_trgm",
		"~ database shop: run init_sql",
	})
	expect(t, statements(p), []string{
		`create ROLE "shop" login PASSWORD VERIFIER`,
		`create ROLE "report" login PASSWORD VERIFIER`,
		`GRANT "pg_read_all_data" TO "report" WITH SET true, INHERIT true`,
		`CREATE DATABASE "shop" TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT 1885825121 OWNER "shop"`,
		`GRANT ALL ON DATABASE "shop" TO "report"`,
		`DROP ROLE "old"`,
	})
}

func TestPlan_LeavesUnlistedObjectsAlone(t *testing.T) {
	have := catalog{
		roles:       append(roles("app", "staff"), role{Name: "admin", Login: true, Superuser: true}),
		memberships: []membership{{Group: "app", Member: "admin"}, {Group: "staff", Member: "admin"}},
		databases:   shop("admin", "app", "staff"),
	}
	runPlans(t, map[string]planCase{
		"no entries":       {declared: "roles: []", have: have},
		"another role":     {declared: "roles: [{name: app, in: [], databases: []}]", have: have},
		"only a name":      {declared: "databases: [{name: shop}]", have: have},
		"names have case":  {declared: "{roles: [{name: App, state: absent}], databases: [{name: Shop, state: absent}]}", have: have},
		"kinds are apart":  {declared: "{roles: [{name: shop, state: absent}], databases: [{name: app, state: absent}]}", have: have},
		"already dropped":  {declared: "{roles: [{name: old, state: absent}], databases: [{name: old, state: absent}]}"},
		"explicit present": {declared: "roles: [{name: staff, state: present}]", have: have},
	})
}

func TestPlan_RefusesRolesOfMembersAndPoolers(t *testing.T) {
	cases := map[string]planCase{}
	for name, reason := range map[string]string{
		"postgres": "the members use", "replicator": "the members use", "rewinder": "the members use", "bouncer": "poolers",
	} {
		for _, state := range []string{config.StatePresent, config.StateAbsent} {
			cases[name+" "+state] = planCase{
				declared: "roles: [{name: " + name + ", state: " + state + "}]", have: catalog{roles: roles(name)}, refused: reason,
			}
		}
	}
	runPlans(t, cases)
}

// The agent must not trust the validation of the client. It has no connection here, so a query would panic.
func TestPlan_ValidatesBeforeReadingTheCatalog(t *testing.T) {
	p := planner{decl: &config.Declaration{Databases: []config.DeclaredDatabase{{Name: "postgres", State: config.StateAbsent}}}}
	if _, refused := errors.AsType[config.Problems](p.plan(t.Context())); !refused {
		t.Error("the declaration was not refused")
	}
}

func TestPlan_QuotesHostileNames(t *testing.T) {
	const name, quoted = `x"; DROP ROLE %s --`, `"x""; DROP ROLE %s --"`
	const yaml = "'" + name + "'"
	runPlans(t, map[string]planCase{
		"create": {
			declared: "{roles: [{name: " + yaml + ", in: [Staff]}], databases: [{name: " + yaml + ", owner: " + yaml + "}]}",
			have:     catalog{major: 15, roles: roles("Staff")},
			want: []string{
				"create ROLE " + quoted, `GRANT "Staff" TO ` + quoted,
				"CREATE DATABASE " + quoted + " TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT 1885825121 OWNER " + quoted,
			},
		},
		"alter": {
			declared: "{roles: [{name: app, in: [], databases: [" + yaml + "]}], databases: [{name: shop, owner: " + yaml + "}]}",
			have: catalog{
				roles: roles("app", name), memberships: []membership{{Group: name, Member: "app", Grantor: name}},
				databases: append(shop("app"), database{Name: name, Owner: "postgres"}),
			},
			want: []string{
				"REVOKE " + quoted + ` FROM "app" GRANTED BY ` + quoted, `ALTER DATABASE "shop" OWNER TO ` + quoted,
				"GRANT ALL ON DATABASE " + quoted + ` TO "app"`,
			},
		},
		"drop": {
			declared: "roles: [{name: " + yaml + ", state: absent}]",
			have: catalog{
				roles: roles(name), roleUses: map[string]roleUses{name: {dependencies: []dependency{{Database: name}}}},
			},
			want: []string{"REVOKE ALL ON DATABASE " + quoted + " FROM " + quoted, "DROP ROLE " + quoted},
		},
	})
}

func TestRequest_ApprovesOnlyChangesThatTheClientHasSeen(t *testing.T) {
	create := Change{Action: Create, Kind: kindRole, Name: "app"}
	dropRole := Change{Action: Drop, Kind: kindRole, Name: "app"}
	dropDatabase := Change{Action: Drop, Kind: kindDatabase, Name: "app"}
	for name, tc := range map[string]struct {
		request        Request
		execute, fails bool
	}{
		"same plan":        {request: Request{Approved: []Change{create, dropDatabase}}, execute: true},
		"partly done":      {request: Request{Approved: []Change{create, dropRole, dropDatabase}}, execute: true},
		"another drop":     {request: Request{Approved: []Change{create, dropRole}}, fails: true},
		"nothing approved": {fails: true},
		"dry run":          {request: Request{DryRun: true}},
		"approved dry run": {request: Request{DryRun: true, Approved: []Change{create, dropDatabase}}},
	} {
		execute, err := tc.request.approves(Plan{Changes: []Change{create, dropDatabase}})
		if execute != tc.execute || (err != nil) != tc.fails {
			t.Errorf("%s: got %t, %v", name, execute, err)
		}
	}
}

func TestConflicts_OnlyEntriesThatTheMembersDeclareDifferently(t *testing.T) {
	members := parse(t, "{roles: [{name: app, createdb: true}], databases: [{name: shop, owner: app}]}")
	for declared, want := range map[string][]string{
		"{roles: [{name: app, createdb: true}], databases: [{name: shop, owner: app}]}": nil,
		"{roles: [{name: shop}], databases: [{name: app, state: absent}]}":              nil,
		"roles: [{name: other}, {name: app}]":                                           {"roles[1].name"},
		"databases: [{name: shop, state: absent}]":                                      {"databases[0].name"},
	} {
		var paths []string
		for _, p := range conflicts(parse(t, declared), members) {
			paths = append(paths, p.Path)
		}
		if !slices.Equal(paths, want) || len(conflicts(parse(t, declared), nil)) > 0 {
			t.Errorf("%s: got %q, want %q", declared, paths, want)
		}
	}
}
