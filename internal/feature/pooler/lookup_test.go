package pooler

import (
	"regexp"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

func TestRoleStatement_ChangesOnlyOwnRole(t *testing.T) {
	right, err := postgres.SCRAMVerifier("secret")
	must(t, err)
	for name, tc := range map[string]struct {
		have                         poolerRole
		accepted, postponed, refused bool
		want                         string
	}{
		"a new role may only log in": {
			want: `CREATE ROLE "Pool"; COMMENT ON ROLE "Pool" IS 'Created by pgha for connection poolers'; ` +
				`ALTER ROLE "Pool" SET pgha.pooler = on; ALTER ROLE "Pool" LOGIN PASSWORD 'v'`,
		},
		"reserved": {have: poolerRole{true, true, profile.PoolerRoleComment, ""}, want: `ALTER ROLE "Pool" LOGIN PASSWORD 'v'`},
		"a pooler has the password": {
			have: poolerRole{true, true, profile.PoolerRoleComment, "old"}, accepted: true, want: `ALTER ROLE "Pool" PASSWORD 'v'`,
		},
		"no pooler has the password": {have: poolerRole{true, true, profile.PoolerRoleComment, "old"}, postponed: true},
		"created by an operator":     {have: poolerRole{true, true, "", "old"}, accepted: true},
		"its creator knew the password": {
			have: poolerRole{true, false, "", right}, want: `ALTER ROLE "Pool" SET pgha.pooler = on`,
		},
		"a user has forged the comment":     {have: poolerRole{true, false, profile.PoolerRoleComment, "old"}, accepted: true, refused: true},
		"a user has forged a reserved role": {have: poolerRole{true, false, profile.PoolerRoleComment, ""}, refused: true},
	} {
		sql, postponed, err := roleStatement(config.Poolers{User: "Pool"}, "secret", tc.have, func() bool { return tc.accepted })
		sql = regexp.MustCompile(`SCRAM[^']*`).ReplaceAllString(sql, "v")
		if sql != tc.want || postponed != tc.postponed || (err != nil) != tc.refused {
			t.Errorf("%s: got %q, postponed %t, %v", name, sql, postponed, err)
		}
	}
}

func TestInstaller_RunsAgainAfterAnyChange(t *testing.T) {
	settings := config.Poolers{User: "Pool", Password: config.NewSecret("secret")}
	for name, tc := range map[string]struct {
		change func(*installer)
		want   bool
	}{
		"nothing has changed": {func(*installer) {}, true},
		"WAL was written":     {func(i *installer) { i.last.position-- }, false},
		"the run has failed":  {func(i *installer) { i.record(false, 7, false) }, false},
		"the run is old":      {func(i *installer) { i.last.at = i.last.at.Add(-reinstallInterval) }, false},
		"other databases":     {func(i *installer) { i.last.everywhere = true }, false},
		"another role":        {func(i *installer) { i.user = "old" }, false},
		"password postponed":  {func(i *installer) { i.password = "" }, false},
		"auth_query changed":  {func(i *installer) { i.authQuery = !i.authQuery }, false},
	} {
		i := &installer{user: "Pool", password: "secret", authQuery: settings.UsesAuthQuery()}
		i.record(false, 7, true)
		tc.change(i)
		if got := i.upToDate(settings, false, 7); got != tc.want {
			t.Errorf("%s: upToDate returned %t", name, got)
		}
	}
}
