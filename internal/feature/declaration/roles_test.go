package declaration

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/postgres"
)

func TestPlanRole_Attributes(t *testing.T) {
	const all = "superuser: true, createdb: true, createrole: true, replication: true, bypassrls: true"
	privileged := catalog{roles: []role{{
		Name: "app", Login: true, Superuser: true, CreateDB: true, CreateRole: true, Replication: true, BypassRLS: true,
		ConnectionLimit: 5,
	}}}
	cases := map[string]planCase{
		"a new role gets nothing": {declared: "roles: [{name: app}]", want: []string{`create ROLE "app"`}},
		"a limit of zero": {
			declared: "roles: [{name: app, connection_limit: 0}]", want: []string{`create ROLE "app" connection limit 0`},
		},
		"a password without login": {
			declared: "roles: [{name: app, password: generate, login: false}]",
			want:     []string{`create ROLE "app" PASSWORD VERIFIER`},
		},
		"unchanged": {declared: "roles: [{name: app, connection_limit: 5, " + all + "}]", have: privileged},
		"omitted privileges are removed, but login and the limit remain": {
			declared: "roles: [{name: app}]", have: privileged,
			want: []string{`alter ROLE "app" nosuperuser nocreatedb nocreaterole noreplication nobypassrls`},
		},
		"login and the limit are removed on request": {
			declared: "roles: [{name: app, login: false, connection_limit: -1, " + all + "}]", have: privileged,
			want: []string{`alter ROLE "app" nologin connection limit -1`},
		},
	}
	for _, key := range []string{"login", "superuser", "createdb", "createrole", "replication", "bypassrls"} {
		cases["only "+key] = planCase{
			declared: "roles: [{name: app, " + key + ": true}]", have: catalog{roles: roles("app")},
			want: []string{`alter ROLE "app" ` + key},
		}
	}
	runPlans(t, cases)
}

func TestPlanRole_Memberships(t *testing.T) {
	// app is a member of staff.
	member := func(major int, admin bool, grantors ...string) catalog {
		c := catalog{major: major, roles: roles("app", "staff", "audit")}
		for _, grantor := range grantors {
			c.memberships = append(c.memberships, membership{Group: "staff", Member: "app", Grantor: grantor, Admin: admin})
		}
		return c
	}
	runPlans(t, map[string]planCase{
		"omitted list":                  {declared: "roles: [{name: app}]", have: member(16, false, "postgres")},
		"listed":                        {declared: "roles: [{name: app, in: [staff]}]", have: member(16, false, "postgres")},
		"the members of a group remain": {declared: "roles: [{name: staff, in: []}]", have: member(16, false, "postgres")},
		"another group on version 15": {
			declared: "roles: [{name: app, in: [audit]}]", have: member(15, true, "postgres"),
			want: []string{`REVOKE "staff" FROM "app"`, `GRANT "audit" TO "app"`},
		},
		"the grant of each grantor": {
			declared: "roles: [{name: app, in: []}]", have: member(16, true, "boss", "postgres"),
			want: []string{`REVOKE "staff" FROM "app" GRANTED BY "boss"`, `REVOKE "staff" FROM "app" GRANTED BY "postgres"`},
		},
		"createrole keeps the ADMIN option": {
			declared: "roles: [{name: app, createrole: true, in: []}]", have: member(16, true, "postgres"),
			want: []string{
				`alter ROLE "app" createrole`,
				`REVOKE INHERIT OPTION FOR "staff" FROM "app" GRANTED BY "postgres"`,
				`REVOKE SET OPTION FOR "staff" FROM "app" GRANTED BY "postgres"`,
			},
		},
		"createrole without the ADMIN option": {
			declared: "roles: [{name: app, createrole: true, in: []}]", have: member(16, false, "postgres"),
			want: []string{`alter ROLE "app" createrole`, `REVOKE "staff" FROM "app" GRANTED BY "postgres"`},
		},
		"a NOINHERIT role, and a group that is declared later": {
			declared: "roles: [{name: app, in: [staff]}, {name: staff}]", have: catalog{roles: []role{{Name: "app", NoInherit: true}}},
			want: []string{`create ROLE "staff"`, `GRANT "staff" TO "app" WITH SET true, INHERIT false`},
		},
		"unknown group": {declared: "roles: [{name: app, in: [stuff]}]", have: member(16, false), refused: "no such role"},
	})
}

func TestPlanRole_DatabasePrivileges(t *testing.T) {
	const declared, grant = "roles: [{name: app, databases: [shop]}]", `GRANT ALL ON DATABASE "shop" TO "app"`
	with := func(databases []database) catalog { return catalog{roles: roles("app", "boss"), databases: databases} }
	runPlans(t, map[string]planCase{
		"missing":          {declared: declared, have: with(shop("boss", "other")), want: []string{grant}},
		"granted":          {declared: declared, have: with(shop("boss", "app"))},
		"owner":            {declared: declared, have: with(shop("app"))},
		"unknown database": {declared: declared, have: with(nil), refused: "no such database"},
		"the previous owner keeps access": {
			declared: declared + "\ndatabases: [{name: shop, owner: boss}]", have: with(shop("app", "app")),
			want: []string{`ALTER DATABASE "shop" OWNER TO "boss"`, grant},
		},
		"schema": {
			declared: "{roles: [{name: app, databases: [shop], schema: true}], databases: [{name: shop}]}", have: with(nil),
			want: []string{`CREATE DATABASE "shop" TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT 1885825121`, grant, "schema app in shop"},
		},
	})
}

func TestPlanRole_Password(t *testing.T) {
	const secret, generated = "stored-secret", "generated"
	current, err := postgres.SCRAMVerifier(secret)
	if err != nil {
		t.Fatal(err)
	}
	stored := storedLogin{login: credential.Login{Password: secret, Database: "postgres"}}
	unavailable := storedLogin{err: credential.ErrUnavailable}
	for name, tc := range map[string]struct {
		loginStore storedLogin
		verifier   string
		set, saved string // the passwords that PostgreSQL and the store get
		detail     string
	}{
		"first run":             {set: generated, saved: generated, detail: "generate a password"},
		"not generated by pgha": {verifier: "md5x", set: generated, saved: generated, detail: "replace its password"},
		"unchanged":             {loginStore: stored, verifier: current},
		"changed by hand":       {loginStore: stored, verifier: "md5x", set: secret, detail: "set the stored password"},
		"another database": {
			loginStore: storedLogin{login: credential.Login{Password: secret, Database: "old"}}, verifier: current,
			saved: secret, detail: "update the connection details",
		},
		"unavailable and in use": {loginStore: unavailable, verifier: current},
		"unavailable and unset":  {loginStore: unavailable, set: generated, saved: generated, detail: "generate a password"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPlanner(t, "roles: [{name: app, password: generate}]",
				catalog{roles: []role{{Name: "app", Login: true, Verifier: tc.verifier}}})
			p.loginStore = tc.loginStore
			if err := p.compare(t.Context()); err != nil {
				t.Fatal(err)
			}
			set, saved := p.passwords["app"], p.logins["app"].Password
			if tc.set == generated && len(set) >= 20 {
				tc.set, tc.saved = set, set
			}
			if set != tc.set || saved != tc.saved || (len(p.roleSQL) > 0) != (set != "") {
				t.Errorf("set %q with %q and saved %q, want %q and %q", set, p.roleSQL, saved, tc.set, tc.saved)
			}
			if got := strings.Join(changes(p), "\n"); !strings.Contains(got, tc.detail) || (got == "") != (tc.detail == "") {
				t.Errorf("got changes %q, want %q", got, tc.detail)
			}
			if reported := len(p.Unavailable) > 0; reported != (tc.loginStore.err != nil && set == "") {
				t.Errorf("reported as unavailable: %t", reported)
			}
			plan, _ := json.Marshal(p.Plan)
			if set != "" && strings.Contains(string(plan)+p.roleSQL[0], set) {
				t.Errorf("the password is in %s or %s", plan, p.roleSQL)
			}
		})
	}
}

func TestPlanRole_UnreadablePasswordIsNotReplaced(t *testing.T) {
	p := newPlanner(t, "roles: [{name: app, password: generate}]", catalog{roles: roles("app")})
	p.loginStore = storedLogin{err: errors.New("forbidden")}
	if err := p.compare(t.Context()); err == nil || len(p.passwords)+len(p.logins) > 0 {
		t.Errorf("got %v, with passwords %v and logins %v", err, p.passwords, p.logins)
	}
}

func TestDatabaseOf_PrefersListedThenOwned(t *testing.T) {
	p := newPlanner(t, `
roles: [{name: listed, databases: [c, a]}, {name: owner}, {name: other}]
databases: [{name: a, owner: listed}, {name: b, owner: owner}, {name: c, owner: owner}]
`, catalog{})
	for name, want := range map[string]string{"listed": "c", "owner": "b", "other": "postgres"} {
		if got := p.databaseOf(*p.decl.Role(name)); got != want {
			t.Errorf("role %s: got %s, want %s", name, got, want)
		}
	}
}

func TestPlanRoleDrop_OnlyIfNothingDependsOnTheRole(t *testing.T) {
	const old, drop = "roles:\n- {name: old, state: absent}\n", `DROP ROLE "old"`
	using := func(owner string, dependencies ...dependency) catalog {
		return catalog{
			roles: roles("old", "app"), databases: shop(owner), roleUses: map[string]roleUses{"old": {dependencies: dependencies}},
		}
	}
	member := func(group, member string) catalog {
		return catalog{major: 15, roles: roles("old", "app"), memberships: []membership{{Group: group, Member: member}}}
	}
	ownsShop, ownsTables := dependency{Database: "shop", Owned: true}, dependency{Inside: "shop", Owned: true, Count: 3}
	runPlans(t, map[string]planCase{
		"unused":            {declared: old, have: using("app"), want: []string{drop}},
		"owns objects":      {declared: old, have: using("app", ownsTables), refused: "owns objects in database shop (3)"},
		"privileges inside": {declared: old, have: using("app", dependency{Inside: "shop"}), refused: "privileges in database shop"},
		"shared objects":    {declared: old, have: using("app", dependency{Owned: true}), refused: "tablespaces"},
		"sessions": {
			declared: old, have: catalog{roles: roles("old"), roleUses: map[string]roleUses{"old": {connected: true}}},
			refused: "open sessions",
		},
		"privileges on a database": {
			declared: old, have: using("app", dependency{Database: "shop"}),
			want: []string{`REVOKE ALL ON DATABASE "shop" FROM "old"`, drop},
		},
		"owns a declared database": {
			declared: old + "databases: [{name: shop}]", have: using("old", ownsShop), refused: "owns database shop",
		},
		"owns an unlisted database": {
			declared: old, have: using("app", dependency{Database: "other", Owned: true}), refused: "owns database other",
		},
		"its database gets another owner": {
			declared: old + "databases: [{name: shop, owner: app}]", have: using("old", ownsShop),
			want: []string{`ALTER DATABASE "shop" OWNER TO "app"`, drop},
		},
		"its tables keep their owner": {
			declared: old + "databases: [{name: shop, owner: app}]", have: using("old", ownsShop, ownsTables),
			refused: "owns objects",
		},
		"its database is dropped too": {
			declared: old + "databases: [{name: shop, state: absent}]", have: using("old", ownsShop, ownsTables),
			want: []string{"drop database shop", drop},
		},
		"is a member":            {declared: old, have: member("app", "old"), want: []string{drop}},
		"has an unlisted member": {declared: old, have: member("old", "app"), refused: "role app is a member"},
		"has a declared member":  {declared: old + "- {name: app}", have: member("old", "app"), refused: "role app is a member"},
		"its member leaves": {
			declared: old + "- {name: app, in: []}", have: member("old", "app"), want: []string{`REVOKE "old" FROM "app"`, drop},
		},
		"its member is dropped too": {
			declared: old + "- {name: app, state: absent}", have: member("old", "app"), want: []string{drop, `DROP ROLE "app"`},
		},
	})
}
