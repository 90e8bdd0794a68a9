package tokenrotation

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// loginsQuery returns each role that can log in or has a power by which it can read all data, with those powers. A role
// that cannot log in any more may still have a session on some member. A role has the powers of every role that it can
// become. Before PostgreSQL 16, CREATEROLE lets it grant itself any of them.
const loginsQuery = `WITH power AS (
 SELECT oid, CASE WHEN rolsuper THEN 'SUPERUSER'
  WHEN rolname IN ('pg_read_all_data', 'pg_write_all_data', 'pg_read_server_files', 'pg_write_server_files',
   'pg_execute_server_program') THEN rolname::text
  WHEN rolreplication THEN 'REPLICATION'
  WHEN rolcreaterole AND current_setting('server_version_num')::int < 160000 THEN 'CREATEROLE' END AS name
 FROM pg_roles),
roles AS (SELECT r.oid, r.rolname::text AS name, r.rolcanlogin, CASE WHEN r.rolsuper THEN 'SUPERUSER' ELSE coalesce((
  SELECT string_agg(DISTINCT p.name COLLATE "C", ', ' ORDER BY p.name COLLATE "C") FROM power p
  WHERE p.name IS NOT NULL AND pg_has_role(r.oid, p.oid, 'MEMBER')), '') END AS powers
 FROM pg_roles r WHERE r.rolname::text <> ALL ($1) AND NOT starts_with(r.rolname, 'pg_'))
SELECT quote_ident(name), powers FROM roles
WHERE rolcanlogin OR powers <> '' OR oid IN (SELECT usesysid FROM pg_stat_activity) ORDER BY name`

// listLogins sets Privileged and Logins of reply to the roles that may have a session, except those in own.
//
// It omits no other role, because grants on tables or functions, ownership, and a function with SECURITY DEFINER can
// give any of them all data too.
func listLogins(ctx context.Context, conn *pgx.Conn, own []string, reply *Reply) error {
	var name, powers string
	rows, _ := conn.Query(ctx, loginsQuery, own) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&name, &powers}, func() error {
		if powers == "" {
			reply.Logins = append(reply.Logins, name)
		} else {
			reply.Privileged = append(reply.Privileged, name+" ("+powers+")")
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("could not list the roles: %w", err)
	}
	return nil
}
