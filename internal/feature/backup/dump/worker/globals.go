package worker

import (
	"context"
	"fmt"
	"io"
	"strings"
)

// The output of pg_dumpall contains text that any role can choose, so it is never edited. These commands surround it
// instead, and let a running cluster load it. They ignore the errors of roles that already exist, as PostgreSQL's
// manual advises. The transaction ends only after the agents' roles have their own passwords and attributes again.
const (
	beforeRoles = `\set pgha_on_error_stop :ON_ERROR_STOP
\set ON_ERROR_STOP on
SET search_path = pg_catalog;
BEGIN;
SELECT coalesce(string_agg(format('ALTER ROLE %%I %%sSUPERUSER %%sINHERIT %%sCREATEROLE %%sCREATEDB %%sLOGIN %%sREPLICATION '
    '%%sBYPASSRLS CONNECTION LIMIT %%s PASSWORD %%L VALID UNTIL %%L;', rolname,
    CASE WHEN NOT rolsuper THEN 'NO' END, CASE WHEN NOT rolinherit THEN 'NO' END,
    CASE WHEN NOT rolcreaterole THEN 'NO' END, CASE WHEN NOT rolcreatedb THEN 'NO' END,
    CASE WHEN NOT rolcanlogin THEN 'NO' END, CASE WHEN NOT rolreplication THEN 'NO' END,
    CASE WHEN NOT rolbypassrls THEN 'NO' END, rolconnlimit, rolpassword, coalesce(rolvaliduntil, 'infinity')), ' '), '')
    AS pgha_agent_roles
FROM pg_authid WHERE convert_to(rolname, 'UTF8') = ANY (ARRAY[%s]::bytea[]) \gset
\set ON_ERROR_STOP off
\set ON_ERROR_ROLLBACK on
`
	afterRoles = `\set ON_ERROR_ROLLBACK off
\set ON_ERROR_STOP on
:pgha_agent_roles
COMMIT;
\set ON_ERROR_STOP :pgha_on_error_stop
`
)

// writeGlobals writes a script for psql with the roles and tablespaces.
func (j *job) writeGlobals(ctx context.Context, w io.Writer) error {
	names := make([]string, len(j.source.AgentRoles))
	for i, role := range j.source.AgentRoles {
		names[i] = fmt.Sprintf("decode('%x', 'hex')", role) // needs no quoting in any encoding
	}
	if _, err := fmt.Fprintf(w, beforeRoles, strings.Join(names, ", ")); err != nil {
		return err
	}
	if err := j.runProgram(ctx, w, "pg_dumpall", "", "--roles-only"); err != nil {
		return err
	}
	if _, err := io.WriteString(w, afterRoles); err != nil {
		return err
	}
	// CREATE TABLESPACE cannot run in a transaction.
	return j.runProgram(ctx, w, "pg_dumpall", "", "--tablespaces-only")
}
