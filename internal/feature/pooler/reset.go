package pooler

import "strings"

const (
	// resetSetting is the query that PgBouncer runs when a client releases a server connection. Outside session mode it
	// runs only with resetAlwaysSetting.
	resetSetting, resetAlwaysSetting = "server_reset_query", "server_reset_query_always"
	// searchPathVersion is the first PgBouncer that accepts search_path in a connection string.
	searchPathVersion = 126
)

// resetQuery returns the SQL that removes a client's state from its session, for the given version of PgBouncer (zero
// if unknown). It is not DISCARD ALL, which would also drop the plans and the statements that PgBouncer has prepared.
// PgBouncer cannot send more than 506 bytes.
//
// Where no statement can restore what PgBouncer assumes about the session, the session ends, and PgBouncer opens another.
func resetQuery(version int, tracksStatements bool) string {
	// PgBouncer ignores an error, which would roll the whole reset back. The client's timeout and role could cause one.
	statements := []string{
		"SET statement_timeout = 0", "SET ROLE NONE", "CLOSE ALL", "UNLISTEN *", "DISCARD TEMP", "DISCARD SEQUENCES",
	}
	var unusable []string
	if tracksStatements {
		// PgBouncer keeps the drivers' statements apart, but not those of PREPARE.
		unusable = append(unusable, "EXISTS (SELECT FROM pg_catalog.pg_prepared_statements WHERE from_sql)")
	} else {
		statements = append(statements, "DEALLOCATE ALL")
	}
	if version == 0 || version >= searchPathVersion {
		// Before version 18, PostgreSQL does not report a reset of search_path. PgBouncer would not set a client's
		// value again, and that client would silently use other tables. set_config returns the default for NULL.
		unusable = append(unusable, "current_setting('server_version_num') < '18' AND "+
			"current_setting('search_path') <> set_config('search_path', NULL, true)")
	}
	query := "SELECT pg_catalog.pg_advisory_unlock_all()"
	if len(unusable) > 0 {
		query += ", CASE WHEN " + strings.Join(unusable, " OR ") + " THEN pg_terminate_backend(pg_backend_pid()) END"
	}
	return strings.Join(append(statements, query, "RESET ROLE", "RESET ALL"), "; ")
}
