package profile_test

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/profile"
)

func TestRoles_AdminManagesTheDatabaseButNotTheServer(t *testing.T) {
	pgtest.NeedSystem(t)
	verifier, err := postgres.SCRAMVerifier("secret")
	if err != nil {
		t.Fatal(err)
	}
	for name, roles := range map[string]profile.Roles{
		"host":              {AdminVerifier: verifier, AppVerifier: verifier, Database: profile.AppDatabase},
		"chart":             {AdminVerifier: verifier, Database: `my "shop"`},
		"existing database": {AdminVerifier: verifier, Database: "postgres"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := pgtest.Start(t)
			superuser := connect(t, server, profile.Superuser, "postgres")
			var major int
			err := superuser.QueryRow(t.Context(), "SELECT current_setting('server_version_num')::int / 10000").Scan(&major)
			if err != nil {
				t.Fatal(err)
			}
			execAll(t, superuser, roles.Statements(major)...)
			execAll(t, superuser, profile.MonitorRoleSQL, profile.MonitorRoleSQL)

			admin := connect(t, server, profile.AdminRole, roles.Database)
			execAll(t, admin, "CREATE TABLE t ()", "CREATE SCHEMA s", "CREATE DATABASE other", "SHOW data_directory")
			forbidden := []string{
				"GRANT pg_execute_server_program TO admin", "GRANT pg_write_server_files TO admin",
				"GRANT pg_signal_backend TO admin", "ALTER ROLE pgha_pooler LOGIN",
				"COPY t TO PROGRAM 'id'", "SELECT pg_read_file('PG_VERSION')",
			}
			if major >= 16 {
				execAll(t, admin, "CREATE ROLE helper")
			} else {
				forbidden = append(forbidden, "CREATE ROLE helper")
			}
			const insufficientPrivilege = "42501"
			for _, sql := range forbidden {
				_, err := admin.Exec(t.Context(), sql)
				if failure, ok := errors.AsType[*pgconn.PgError](err); !ok || failure.Code != insufficientPrivilege {
					t.Errorf("%s: got %v", sql, err)
				}
			}
		})
	}
}

func connect(t *testing.T, server *pgtest.Server, user, database string) *pgx.Conn {
	t.Helper()
	options, err := pgx.ParseConfig(server.DSN())
	if err != nil {
		t.Fatal(err)
	}
	options.User = user
	options.Database = database
	conn, err := pgx.ConnectConfig(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}

func execAll(t *testing.T, conn *pgx.Conn, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}
