package declaration

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
)

// initLock is the advisory lock of a database's initialization: "pgha" in ASCII.
const initLock = 0x70676861

// creationLimit is the connection limit that identifies a new database until it has a marker, which CREATE DATABASE
// cannot set. An operator would not choose it.
const creationLimit = initLock

// databaseWork is the plan for one database. CREATE DATABASE cannot be part of a transaction, so a new database first
// allows no connections, and then gets markerCreating and a connection limit of 0. One transaction then fills it and
// lifts the limit: clients never see it incomplete.
type databaseWork struct {
	config.DeclaredDatabase
	create, changeOwner bool
	fresh               bool     // set markerCreating and admit the superuser
	open                bool     // lift the connection limit
	install             []string // extensions
	marker              string   // the marker to set, if any; markerDone runs the script
}

// connectTo opens a session in exactly that database, where Connect would fall back to another one.
func (p *planner) connectTo(ctx context.Context, name string) (*pgx.Conn, error) {
	conn, err := p.connect(ctx, name)
	if err != nil {
		return nil, err
	}
	if name != "" && conn.Config().Database != name {
		err = errors.New("the database does not accept connections")
	} else {
		// The second setting ends a script whose agent has been killed.
		_, err = conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = %d; SET client_connection_check_interval = '1s'",
			lockTimeout.Milliseconds()))
	}
	if err != nil {
		_ = conn.Close(ctx)
		return nil, err
	}
	return conn, nil
}

// inDatabase runs a transaction in a database.
func (p *planner) inDatabase(ctx context.Context, name string, run func(pgx.Tx) error) error {
	conn, err := p.connectTo(ctx, name)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return pgx.BeginFunc(ctx, conn, run)
}

func (p *planner) inspect(ctx context.Context, name string) (content, error) {
	conn, err := p.connectTo(ctx, name)
	if err != nil {
		return content{}, err
	}
	defer func() { _ = conn.Close(ctx) }()
	return readContent(ctx, conn)
}

func scriptDue(mark string) bool { return mark != markerDone && mark != markerSkipped }

// runsScript reports whether the script is due. It waits while an operator has closed the database, as for a restore.
func (d database) runsScript(want config.DeclaredDatabase) bool {
	return want.InitSQL != "" && scriptDue(d.Marker) && (d.ConnectionLimit != 0 || d.incomplete())
}

// fresh reports whether the database is missing, or just as pgha's CREATE DATABASE has left it.
func (d database) fresh() bool {
	return d.Name == "" || d.Marker == "" && !d.AllowsSessions && d.ConnectionLimit == creationLimit
}

// incomplete reports whether pgha has yet to open the database.
func (d database) incomplete() bool {
	return d.fresh() || d.Marker == markerCreating && d.ConnectionLimit == 0
}

func (p *planner) planDatabase(ctx context.Context, path string, want config.DeclaredDatabase) (err error) {
	if want.Owner != "" && !p.roleWillExist(want.Owner) {
		p.refuse(path+".owner", want.Owner, "no such role: declare it under roles, or correct the name")
	}
	have, _ := p.have.database(want.Name)
	inside := content{empty: have.fresh()}
	needsContent := have.runsScript(want) || have.incomplete() || len(want.Extensions) > 0
	if !have.fresh() && needsContent {
		if !have.AllowsSessions {
			p.refuse(path+".name", want.Name,
				"the database does not allow connections: set ALLOW_CONNECTIONS, or remove the entry")
			return nil
		}
		if inside, err = p.inspect(ctx, want.Name); err != nil {
			return err
		}
	}
	work := p.planWork(path, want, inside)
	p.databases = append(p.databases, work)
	return p.checkExtensions(ctx, path, work)
}

// planWork returns the steps that turn a database with the given content into want.
func (p *planner) planWork(path string, want config.DeclaredDatabase, inside content) databaseWork {
	have, exists := p.have.database(want.Name)
	work := databaseWork{
		DeclaredDatabase: want,
		create:           !exists,
		fresh:            have.fresh(),
		changeOwner:      exists && p.ownerOf(want.Name) != have.Owner,
	}
	switch {
	case work.create && want.Owner != "":
		p.add(Create, kindDatabase, want.Name, "owner %s", want.Owner)
	case work.create:
		p.add(Create, kindDatabase, want.Name, "")
	case work.changeOwner:
		p.add(Alter, kindDatabase, want.Name, "change the owner from %s to %s", have.Owner, want.Owner)
	}
	p.planExtensions(path, &work, inside)
	work.open = have.incomplete() && inside.empty
	if work.open {
		work.marker = markerNone
	}
	if script := have.runsScript(want); script && inside.empty {
		work.marker = markerDone
		p.add(Alter, kindDatabase, want.Name, "run init_sql")
	} else if script {
		work.marker = markerSkipped
		p.add(Alter, kindDatabase, want.Name, "skip init_sql permanently, because the database is not empty")
	}
	if work.open && exists {
		p.add(Alter, kindDatabase, want.Name, "complete its creation and allow connections")
	}
	return work
}

// checkExtensions refuses in the plan what the installation would refuse.
func (p *planner) checkExtensions(ctx context.Context, path string, work databaseWork) error {
	if work.fresh || len(work.install) == 0 {
		return nil
	}
	err := p.inDatabase(ctx, work.Name, func(tx pgx.Tx) error {
		_, err := extensionStatements(ctx, tx, work.install)
		return err
	})
	if unsafe, ok := errors.AsType[*unsafeExtensionError](err); ok {
		p.refuse(path+".extensions", unsafe.names, "%s", unsafe.reason())
		return nil
	}
	return err
}

func (p *planner) planExtensions(path string, work *databaseWork, inside content) {
	for _, name := range work.Extensions {
		switch {
		case slices.Contains(inside.extensions, name):
		case !slices.Contains(p.have.extensions, name):
			p.refuse(path+".extensions", name, "the primary does not have this extension: install its package on all "+
				"members, or correct the name (see pg_available_extensions)")
		default:
			work.install = append(work.install, name)
			p.add(Alter, kindDatabase, work.Name, "create extension %s", name)
		}
	}
}

func (p *planner) planDatabaseDrop(path, name string) {
	if _, exists := p.have.database(name); !exists {
		return
	}
	uses := p.have.databaseUses[name]
	if name == p.local.PostgreSQL.Database {
		uses = append(uses, "the setting postgresql.database")
	}
	if len(uses) > 0 {
		p.refuse(path+".state", config.StateAbsent, "database %s is in use by %s: remove these uses first",
			name, strings.Join(uses, ", "))
	}
	p.dropDatabases = append(p.dropDatabases, name)
	p.add(Drop, kindDatabase, name, "with all its data")
}

// statement returns the statement that creates the database or changes its owner, or "" if neither is needed.
func (w databaseWork) statement() string {
	switch {
	case w.create:
		// Unlike template1, template0 is empty and has no sessions.
		sql := fmt.Sprintf("CREATE DATABASE %s TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT %d",
			quote(w.Name), creationLimit)
		if w.Owner != "" {
			sql += " OWNER " + quote(w.Owner)
		}
		return sql
	case w.changeOwner:
		return "ALTER DATABASE " + quote(w.Name) + " OWNER TO " + quote(w.Owner)
	}
	return ""
}

func (p *planner) executeDatabase(ctx context.Context, work databaseWork) error {
	if sql := work.statement(); sql != "" {
		if _, err := p.conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("could not create or alter database %s: %w", work.Name, err)
		}
	}
	if work.fresh {
		if err := pgx.BeginFunc(ctx, p.conn, func(tx pgx.Tx) error { return admit(ctx, tx, work.Name) }); err != nil {
			return fmt.Errorf("could not create database %s: %w", work.Name, err)
		}
	}
	if len(work.install) == 0 && work.marker == "" {
		return nil
	}
	err := p.inDatabase(ctx, work.Name, func(tx pgx.Tx) error { return p.fill(ctx, tx, work) })
	if err != nil && work.open {
		return fmt.Errorf("could not initialize database %s, which stays empty and closed to clients: %w",
			work.Name, err)
	} else if err != nil {
		return fmt.Errorf("could not change database %s: %w", work.Name, err)
	}
	return nil
}

// admit opens a fresh database to the superuser, unless a concurrent run has already done that.
func admit(ctx context.Context, tx pgx.Tx, name string) error {
	const fresh = "SELECT FROM pg_database WHERE datname = $1 AND datconnlimit = $2 FOR UPDATE"
	if found, err := tx.Exec(ctx, fresh, name, creationLimit); err != nil || found.RowsAffected() == 0 {
		return err
	}
	return execAll(ctx, tx, []string{
		"ALTER DATABASE " + quote(name) + " ALLOW_CONNECTIONS true CONNECTION LIMIT 0", setMarker(name, markerCreating),
	})
}

func setMarker(database, value string) string {
	return fmt.Sprintf("ALTER DATABASE %s SET %s = '%s'", quote(database), marker, value)
}

// fill installs the extensions, runs the script and sets the marker.
func (p *planner) fill(ctx context.Context, tx pgx.Tx, work databaseWork) error {
	// The session of a killed agent may be about to commit the same work.
	if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", initLock); err != nil {
		return err
	}
	now, err := readContent(ctx, tx.Conn())
	if err != nil {
		return err
	}
	if !scriptDue(now.marker) {
		work.marker = ""
	} else if work.marker == markerDone && !now.empty {
		return errors.New("it is no longer empty, so init_sql was not run")
	}
	statements, err := extensionStatements(ctx, tx, work.install)
	if err != nil {
		return err
	}
	if work.open {
		statements = append(statements, "ALTER DATABASE "+quote(work.Name)+" CONNECTION LIMIT -1")
	}
	if work.marker != "" {
		statements = append(statements, setMarker(work.Name, work.marker))
	}
	if err := execAll(ctx, tx, statements); err != nil || work.marker != markerDone {
		return err
	}
	if err := runScript(ctx, tx, p.ownerOf(work.Name), work.InitSQL); err != nil {
		return err
	}
	return disarmCommit(ctx, tx)
}

// runScript runs script inside a function of owner, in which it can neither end the transaction nor regain the
// superuser's privileges. An empty owner is the superuser. disarmCommit must follow.
func runScript(ctx context.Context, tx pgx.Tx, owner, script string) error {
	statements := []string{`CREATE FUNCTION pg_temp.init_sql(text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
 SET search_path = "$user", public AS 'BEGIN EXECUTE $1; SET CONSTRAINTS ALL IMMEDIATE; END'`}
	if owner != "" {
		statements = append(statements, "ALTER FUNCTION pg_temp.init_sql(text) OWNER TO "+quote(owner))
	}
	if err := execAll(ctx, tx, statements); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, "SELECT pg_temp.init_sql($1)", script)
	failure, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err
	}
	where := ""
	if text, n := []rune(script), int(failure.InternalPosition); failure.InternalQuery == script && n > 0 &&
		n <= len(text)+1 {
		where = fmt.Sprintf(" at line %d", 1+strings.Count(string(text[:n-1]), "\n"))
	}
	return errhint.With(fmt.Errorf("init_sql failed%s: %s", where, failure.Message),
		"correct the script; it runs as the owner in one transaction, without BEGIN, COMMIT or psql commands")
}

// ordinaryCode is true if an ordinary role owns a function, an operator or a type that is not a table's. It does not
// use pg_shdepend, which omits owners such as pg_database_owner.
const ordinaryCode = `EXISTS (SELECT FROM pg_authid WHERE NOT rolsuper AND oid IN (
 SELECT proowner FROM pg_proc UNION SELECT oprowner FROM pg_operator
 UNION SELECT typowner FROM pg_type WHERE typtype IN ('d', 'e', 'r')
 UNION SELECT relowner FROM pg_class WHERE relkind = 'c'))`

// unsafeExtensionError reports extensions whose scripts could run an ordinary role's code as the superuser.
type unsafeExtensionError struct{ names, cause string }

func (e *unsafeExtensionError) Error() string { return "extension " + e.names + ": " + e.reason() }

func (e *unsafeExtensionError) reason() string {
	return "it is not trusted, and " + e.cause + " in this database, so its script could run their code as the " +
		"superuser: review the database, then run CREATE EXTENSION yourself"
}

// extensionStatements returns the statements that install the extensions safely in this transaction, or an
// *unsafeExtensionError. It changes nothing.
//
// A script finds objects in the schema of its extension and in those of the extensions that it requires. An extension
// that requires none and can be moved is therefore created in a new schema, which no other session can see, and then
// moved to public.
func extensionStatements(ctx context.Context, tx pgx.Tx, names []string) ([]string, error) {
	if len(names) == 0 {
		return nil, nil
	}
	isolated, err := collect(ctx, tx.Conn(), pgx.RowTo[string], `SELECT name::text FROM pg_available_extensions a
 JOIN pg_available_extension_versions v USING (name) WHERE name::text = ANY ($1) AND version = default_version
 AND installed_version IS NULL AND relocatable AND NOT trusted AND coalesce(cardinality(requires), 0) = 0`, names)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(isolated, name) })
	if err := checkExtensions(ctx, tx, others); err != nil {
		return nil, err
	}
	var statements []string
	schema := quote("pgha_" + rand.Text())
	for _, name := range isolated {
		statements = append(statements, "CREATE SCHEMA "+schema, "CREATE EXTENSION "+quote(name)+" SCHEMA "+schema,
			"ALTER EXTENSION "+quote(name)+" SET SCHEMA public", "DROP SCHEMA "+schema)
	}
	for _, name := range others {
		// With CASCADE, an extension that requires another schema gets it.
		statements = append(statements, "CREATE EXTENSION IF NOT EXISTS "+quote(name)+" SCHEMA public CASCADE")
	}
	return statements, nil
}

// checkExtensions returns an error if installing the extensions could run an ordinary role's code as the superuser.
// Trusted extensions pass, because the database's owner can install them with the same effect.
func checkExtensions(ctx context.Context, tx pgx.Tx, names []string) error {
	if len(names) == 0 {
		return nil
	}
	untrusted, err := collect(ctx, tx.Conn(), pgx.RowTo[string], `WITH RECURSIVE
 available AS (SELECT * FROM pg_available_extension_versions WHERE name NOT IN (SELECT extname FROM pg_extension)),
 needed AS (SELECT name FROM available WHERE name::text = ANY ($1)
  UNION SELECT unnest(requires) FROM needed JOIN available USING (name))
 SELECT DISTINCT name::text FROM needed JOIN available USING (name) WHERE NOT trusted ORDER BY 1`, names)
	if err != nil || len(untrusted) == 0 {
		return err
	}
	// The locks prevent new objects until the commit. A transaction that has already created one no longer holds a
	// conflicting lock, so other writers are looked for, and only then committed objects.
	if _, err := tx.Exec(ctx, "LOCK TABLE pg_proc, pg_operator, pg_type IN SHARE MODE"); err != nil {
		return err
	}
	for _, check := range []struct{ query, cause string }{
		{`EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
  AND backend_xid IS NOT NULL AND usesysid NOT IN (SELECT oid FROM pg_authid WHERE rolsuper))`, "an ordinary role is writing"},
		{
			"EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database())",
			"there are prepared transactions",
		},
		{ordinaryCode, "ordinary roles own functions, operators or types"},
	} {
		var found bool
		if err := tx.QueryRow(ctx, "SELECT "+check.query).Scan(&found); err != nil {
			return err
		}
		if found {
			return &unsafeExtensionError{strings.Join(untrusted, ", "), check.cause}
		}
	}
	return nil
}

// disarmCommit ensures that COMMIT, which runs as the superuser, executes nothing that init_sql has left behind. It
// discards the script's settings and cursors, and fails if a deferred trigger is still pending.
func disarmCommit(ctx context.Context, tx pgx.Tx) error {
	// No view shows pending triggers, but they make any ALTER TABLE fail, including this one without an effect. The
	// lock prevents another session from redirecting the table's name by renaming schemas.
	err := execAll(ctx, tx, []string{
		"RESET ALL", "CLOSE ALL", fmt.Sprintf("SET LOCAL lock_timeout = %d", lockTimeout.Milliseconds()),
		"SET LOCAL search_path = pg_catalog, pg_temp", // otherwise the script's temporary tables would hide the catalogs
		"LOCK TABLE pg_namespace IN SHARE MODE",
		`DO $$ DECLARE t regclass; BEGIN
 FOR t IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p', 'f') AND oid IN (SELECT tgrelid FROM pg_trigger)
  AND NOT pg_is_other_temp_schema(relnamespace)
 LOOP EXECUTE format('ALTER TABLE ONLY %s SET WITHOUT OIDS', t); END LOOP; END $$`,
	})
	const objectInUse = "55006"
	if failure, ok := errors.AsType[*pgconn.PgError](err); ok && failure.Code == objectInUse {
		return errhint.With(errors.New("init_sql failed: it leaves a deferred trigger pending"),
			"remove SET CONSTRAINTS from the trigger functions that the script runs")
	}
	return err
}
