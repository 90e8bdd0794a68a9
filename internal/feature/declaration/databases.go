package declaration

import (
	"context"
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

// databaseWork is the plan for one database. CREATE DATABASE cannot be part of a transaction, so a new database starts
// with a connection limit of 0. One transaction then fills it and lifts the limit: clients never see it incomplete.
type databaseWork struct {
	config.DeclaredDatabase
	create, changeOwner bool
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

func (d database) runsScript(want config.DeclaredDatabase) bool {
	return want.InitSQL != "" && scriptDue(d.Marker)
}

// closed reports whether the creation of the database may be incomplete. It is also true for the zero value.
func (d database) closed() bool { return d.Marker == "" && d.ConnectionLimit == 0 }

func (p *planner) planDatabase(ctx context.Context, path string, want config.DeclaredDatabase) (err error) {
	if want.Owner != "" && !p.roleWillExist(want.Owner) {
		p.refuse(path+".owner", want.Owner, "no such role: declare it under roles, or correct the name")
	}
	have, exists := p.have.database(want.Name)
	inside := content{empty: !exists}
	needsContent := have.runsScript(want) || have.closed() || len(want.Extensions) > 0
	if exists && needsContent {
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
	work.open = have.closed() && inside.empty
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
	if work.create || len(work.install) == 0 {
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
		sql := "CREATE DATABASE " + quote(w.Name) + " TEMPLATE template0 CONNECTION LIMIT 0"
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
		statements = append(statements,
			fmt.Sprintf("ALTER DATABASE %s SET %s = '%s'", quote(work.Name), marker, work.marker))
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
