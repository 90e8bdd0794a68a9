package pooler

import "testing"

func TestRoleStatement_ChangesOnlyOwnRole(t *testing.T) {
	for name, tc := range map[string]struct {
		exists, accepted bool
		comment          string
		want             string
		postponed        bool
	}{
		"a new role may only log in": {
			want: `CREATE ROLE "Pool" LOGIN PASSWORD 'v'; COMMENT ON ROLE "Pool" IS 'Created by pgha for connection poolers'`,
		},
		"a pooler has the password":  {exists: true, comment: roleComment, accepted: true, want: `ALTER ROLE "Pool" PASSWORD 'v'`},
		"no pooler has the password": {exists: true, comment: roleComment, postponed: true},
		"created by an operator":     {exists: true, accepted: true},
	} {
		sql, postponed := roleStatement("Pool", "v", tc.exists, tc.comment, func() bool { return tc.accepted })
		if sql != tc.want || postponed != tc.postponed {
			t.Errorf("%s: got %q, postponed %t", name, sql, postponed)
		}
	}
}
