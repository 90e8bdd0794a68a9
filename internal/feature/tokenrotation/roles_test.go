package tokenrotation

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestListLogins_NamesEveryPlantedRole(t *testing.T) {
	pgtest.NeedSystem(t)
	s := pgtest.Start(t)
	conn, err := pgx.Connect(t.Context(), s.DSN())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	var beforeVersion16 bool
	if _, err = conn.Exec(t.Context(), `CREATE USER replicator REPLICATION; CREATE USER boss SUPERUSER;
		CREATE USER reader IN ROLE pg_read_all_data; CREATE USER creator CREATEROLE;
		CREATE ROLE unused IN ROLE pg_read_server_files; CREATE USER indirect NOINHERIT IN ROLE unused, replicator;
		CREATE USER "granted, app"; CREATE ROLE staff;
		CREATE USER granted; GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO granted`); err == nil {
		err = conn.QueryRow(t.Context(), "SELECT current_setting('server_version_num')::int < 160000").Scan(&beforeVersion16)
	}
	if err != nil {
		t.Fatal(err)
	}
	want := Reply{
		Privileged: []string{
			"boss (SUPERUSER)", "indirect (REPLICATION, pg_read_server_files)", "reader (pg_read_all_data)",
			"unused (pg_read_server_files)",
		},
		Logins: []string{"creator", "granted", `"granted, app"`},
	}
	if beforeVersion16 {
		want.Privileged = append([]string{want.Privileged[0], "creator (CREATEROLE)"}, want.Privileged[1:]...)
		want.Logins = want.Logins[1:]
	}
	var got Reply
	if err := listLogins(t.Context(), conn, []string{"postgres", "replicator"}, &got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
