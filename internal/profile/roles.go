package profile

import (
	"slices"
	"strings"
)

// The default names of the accounts.
const (
	Superuser       = "postgres"
	ReplicationRole = "replicator"
	AdminRole       = "admin"
	AppRole         = "app"
	MonitorRole     = "pgha_monitor"
	PoolerRole      = "pgha_pooler"
	RESTAPIUser     = "pgha"
)

// AppDatabase is the default name of the applications' database.
const AppDatabase = "app"

// Roles describes the roles and the database of a new cluster.
type Roles struct {
	// AdminVerifier and AppVerifier are SCRAM verifiers. A role without one is not created.
	AdminVerifier, AppVerifier string
	// Database belongs to the role app, or else to admin. It may be empty.
	Database string
}

// Statements returns the SQL for a server of the given major version on which only initdb has run. A superuser must
// execute the statements one at a time, in the database postgres.
func (r Roles) Statements(major int) []string {
	statements := []string{createStatisticsView, ReservePoolerRole(PoolerRole)}
	owner := "CURRENT_USER"
	if r.AdminVerifier != "" {
		statements = append(statements, createAdmin(r.AdminVerifier, major)...)
		owner = AdminRole
	}
	if r.AppVerifier != "" {
		statements = append(statements, r.createApp()...)
		owner = AppRole
	}
	switch {
	case r.Database == "":
	case slices.Contains([]string{"postgres", "template0", "template1"}, r.Database):
		statements = append(statements, "ALTER DATABASE "+identifier(r.Database)+" OWNER TO "+owner)
	default:
		statements = append(statements, "CREATE DATABASE "+identifier(r.Database)+" OWNER "+owner)
	}
	return statements
}

// createStatisticsView covers all databases. It does not run in the applications' database, whose dumps only a
// superuser could then restore.
const createStatisticsView = `DO 'BEGIN CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA public;
EXCEPTION WHEN undefined_file OR feature_not_supported THEN NULL; END'`

// createAdmin withholds pg_signal_backend, with which the role could end replication.
func createAdmin(verifier string, major int) []string {
	attributes := "LOGIN CREATEDB"
	if major >= 16 { // in earlier versions, the role could grant itself pg_execute_server_program
		attributes += " CREATEROLE"
	}
	return []string{
		"CREATE ROLE " + AdminRole + " " + attributes + " PASSWORD " + literal(verifier),
		"GRANT pg_monitor TO " + AdminRole,
	}
}

// createApp also closes the database postgres, where an application could hold the advisory lock without which
// pgBackRest 2.45 takes no backup.
func (r Roles) createApp() []string {
	statements := []string{
		"CREATE ROLE " + AppRole + " LOGIN PASSWORD " + literal(r.AppVerifier),
		"REVOKE CONNECT ON DATABASE postgres FROM PUBLIC",
		"GRANT CONNECT ON DATABASE postgres TO pg_read_all_stats, " + PoolerRole,
	}
	if r.AdminVerifier != "" { // as a member, admin has the owner's rights and can end the applications' sessions
		statements = append(statements, "GRANT "+AppRole+" TO "+AdminRole+" WITH ADMIN OPTION")
	}
	return statements
}

const (
	// PoolerRoleComment marks the poolers' role as created by pgha. The password of any other role is never changed.
	PoolerRoleComment = "Created by pgha for connection poolers"
	// MarkPoolerRole follows ALTER ROLE, and marks the role to which the lookup function responds. A name or a comment proves
	// nothing, because a role with CREATEROLE can choose both. Only a superuser can store an unknown parameter.
	MarkPoolerRole = " SET pgha.pooler = on"
)

// ReservePoolerRole returns the SQL that creates the poolers' role without a login, so that no user can take its name.
// name must be quoted if necessary.
func ReservePoolerRole(name string) string {
	return "CREATE ROLE " + name + "; COMMENT ON ROLE " + name + " IS " + literal(PoolerRoleComment) +
		"; ALTER ROLE " + name + MarkPoolerRole
}

// MonitorRoleSQL creates or updates the role of postgres_exporter, without a password. It can be repeated.
const MonitorRoleSQL = `DO 'BEGIN IF to_regrole(''pgha_monitor'') IS NULL THEN CREATE ROLE pgha_monitor; END IF; END';
ALTER ROLE pgha_monitor LOGIN;

-- The role reads statistics, including the text of running queries, but no tables or files. Like every role, it
-- can read most settings, including archive_command, so keep credentials out of them.
GRANT pg_read_all_stats TO pgha_monitor;
-- Newer exporters list the names and sizes of the WAL files, and log an error at every scrape if they cannot.
GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_waldir() TO pgha_monitor;
ALTER ROLE pgha_monitor SET search_path = pg_catalog;
ALTER ROLE pgha_monitor SET statement_timeout = '5s';
`

func identifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// literal quotes a text that has no backslash.
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
