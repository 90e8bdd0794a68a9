// Package declaration makes the roles and databases in PostgreSQL match a config.Declaration: on request of pghactl
// apply, and continuously for pgha.declaration. It compares the declaration with the catalogs each time and keeps no
// state of its own, so a run that was interrupted at any point is completed by the next one, on any member.
package declaration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
)

// Action is the kind of a Change.
type Action string

// The actions.
const (
	Create Action = "create"
	Alter  Action = "alter"
	Drop   Action = "drop"
)

const (
	kindRole     = "role"
	kindDatabase = "database"
)

// Change is one difference between a declaration and the server. Its JSON form is documented output of pghactl.
type Change struct {
	Action Action `json:"action"`
	Kind   string `json:"kind"` // role or database
	Name   string `json:"name"`
	Detail string `json:"detail,omitempty"`
}

// String returns the change as a line of a diff.
func (c Change) String() string {
	line := fmt.Sprintf("%s %s %s", map[Action]string{Create: "+", Alter: "~", Drop: "-"}[c.Action], c.Kind, c.Name)
	if c.Detail != "" {
		line += ": " + c.Detail
	}
	return line
}

// Plan lists what applying a declaration changes. It contains no secrets.
type Plan struct {
	Changes []Change `json:"changes"`
	// Credentials maps each role whose credentials are written to their location.
	Credentials map[string]string `json:"credentials,omitempty"`
	// Unavailable lists the roles whose password is left unchanged, because the leader does not have it.
	Unavailable []string `json:"unavailable_passwords,omitempty"`
	Warnings    []string `json:"warnings,omitempty"`
}

// planner compares a declaration with the server, and collects the steps in the order in which they run.
type planner struct {
	Plan
	decl       *config.Declaration
	local      *config.Config
	loginStore credential.LoginStore
	connect    func(ctx context.Context, database string) (*pgx.Conn, error)
	changed    func(ctx context.Context, role, password string)
	unused     func(context.Context) []int // Poolers.UnusedSessions
	conn       *pgx.Conn
	have       *catalog
	refused    config.Problems

	logins        map[string]credential.Login
	passwords     map[string]string // that roleSQL sets, by role
	roleSQL       []string          // these three run in one transaction
	revokeSQL     []string
	grantSQL      []string
	databases     []databaseWork
	privilegeSQL  []string
	schemas       []roleSchema
	dropDatabases []string
	dropRoleSQL   []string
}

func quote(name string) string { return pgx.Identifier{name}.Sanitize() }

func (p *planner) add(action Action, kind, name, format string, args ...any) {
	p.Changes = append(p.Changes, Change{action, kind, name, fmt.Sprintf(format, args...)})
}

func (p *planner) refuse(path, value, format string, args ...any) {
	p.refused = append(p.refused, p.decl.Problem(path, value, format, args...))
}

// plan changes nothing. If the declaration cannot be applied, the error has the type config.Problems.
func (p *planner) plan(ctx context.Context) (err error) {
	if found := p.decl.Validate(); len(found) > 0 {
		return found
	}
	if p.have, err = readCatalog(ctx, p.conn, p.decl); err != nil {
		return err
	}
	if err := p.have.readUses(ctx, p.conn, p.decl, p.unused); err != nil {
		return err
	}
	return p.compare(ctx)
}

// compare collects the steps that turn p.have into p.decl, which must be valid.
func (p *planner) compare(ctx context.Context) (err error) {
	p.passwords = map[string]string{}
	p.Changes = []Change{}
	p.Credentials = map[string]string{}
	p.logins = map[string]credential.Login{}
	for i, r := range p.decl.Roles {
		switch path := fmt.Sprintf("roles[%d]", i); {
		case p.local.IsMemberRole(r.Name):
			p.refuse(path+".name", r.Name, "the members use this role (postgresql.authentication): remove the entry; "+
				"pghactl rotate-password changes its password")
		case r.Name == p.local.Pgha.Poolers.UserName():
			p.refuse(path+".name", r.Name, "%s", config.PoolerRoleRefusal)
		case r.Absent():
			p.planRoleDrop(path, r.Name)
		default:
			err = p.planRole(ctx, path, r)
		}
		if err != nil {
			return fmt.Errorf("could not inspect role %s: %w", r.Name, err)
		}
	}
	for i, db := range p.decl.Databases {
		if path := fmt.Sprintf("databases[%d]", i); db.Absent() {
			p.planDatabaseDrop(path, db.Name)
		} else {
			err = p.planDatabase(ctx, path, db)
		}
		if err != nil {
			return fmt.Errorf("could not inspect database %s: %w", db.Name, err)
		}
	}
	if len(p.refused) > 0 {
		return p.refused
	}
	return nil
}

// execute carries out the plan. Passwords are stored before they are set, so that none is lost. Drops come last, so
// that they happen only if everything else has succeeded.
func (p *planner) execute(ctx context.Context) error {
	for role, login := range p.logins {
		unconfirmed, err := p.loginStore.Save(ctx, role, login)
		if err != nil {
			return fmt.Errorf("could not store the credentials of role %s: %w", role, err)
		}
		for _, reason := range unconfirmed {
			p.Warnings = append(p.Warnings, fmt.Sprintf("could not copy the password of role %s to %s", role, reason))
		}
	}
	if err := p.transaction(ctx, slices.Concat(p.roleSQL, p.revokeSQL, p.grantSQL)); err != nil {
		return fmt.Errorf("could not change the roles: %w", err)
	}
	for role, password := range p.passwords {
		p.changed(ctx, role, password)
	}
	for _, work := range p.databases {
		if err := p.executeDatabase(ctx, work); err != nil {
			return err
		}
	}
	if err := p.transaction(ctx, p.privilegeSQL); err != nil {
		return fmt.Errorf("could not grant privileges on databases: %w", err)
	}
	for _, s := range p.schemas {
		err := p.inDatabase(ctx, s.database, func(tx pgx.Tx) error {
			return execAll(ctx, tx, []string{"CREATE SCHEMA IF NOT EXISTS AUTHORIZATION " + quote(s.role)})
		})
		if err != nil {
			return fmt.Errorf("could not create the schema of role %s in database %s: %w", s.role, s.database, err)
		}
	}
	if err := p.endUnusedSessions(ctx); err != nil {
		return fmt.Errorf("could not end the poolers' idle sessions: %w", err)
	}
	for _, name := range p.dropDatabases {
		if _, err := p.conn.Exec(ctx, "DROP DATABASE "+quote(name)); err != nil {
			return fmt.Errorf("could not drop database %s: %w", name, err)
		}
	}
	if err := p.transaction(ctx, p.dropRoleSQL); err != nil {
		return fmt.Errorf("could not drop the roles: %w", err)
	}
	for _, r := range p.decl.Roles {
		if r.Absent() {
			if err := p.loginStore.Remove(ctx, r.Name); err != nil {
				return fmt.Errorf("could not remove the credentials of role %s: %w", r.Name, err)
			}
		}
	}
	return nil
}

// endUnusedSessions ends the sessions that poolers keep for the databases and roles to drop.
func (p *planner) endUnusedSessions(ctx context.Context) error {
	if len(p.dropDatabases)+len(p.dropRoleSQL) == 0 {
		return nil
	}
	_, err := p.conn.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
 WHERE pid = ANY ($1::int[]) AND state = 'idle' AND (datname::text = ANY ($2) OR usename::text = ANY ($3))`,
		p.unused(ctx), p.dropDatabases, slices.Collect(maps.Keys(p.have.roleUses)))
	return err
}

func (p *planner) transaction(ctx context.Context, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	return pgx.BeginFunc(ctx, p.conn, func(tx pgx.Tx) error { return execAll(ctx, tx, statements) })
}

func execAll(ctx context.Context, tx pgx.Tx, statements []string) error {
	for _, sql := range statements {
		if _, err := tx.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// marker is the database setting that records its initialization. It is written in the transaction of init_sql, is
// replicated and restored with the database, and only a superuser can reset it.
const marker = "pgha.init_sql"

// Values of marker.
const (
	markerCreating = "creating"
	markerNone     = "none" // the database was created without a script
	markerDone     = "done"
	markerSkipped  = "skipped" // the database was not empty
)

const markerOfDatabase = `coalesce((SELECT substr(c, strpos(c, '=') + 1) FROM pg_db_role_setting s, unnest(s.setconfig) c
 WHERE s.setdatabase = d.oid AND s.setrole = 0 AND starts_with(c, '` + marker + `=')), '')`

type role struct {
	Name                                                           string
	Login, Superuser, CreateDB, CreateRole, Replication, BypassRLS bool
	NoInherit                                                      bool
	ConnectionLimit                                                int
	Verifier                                                       string
}

type membership struct {
	Group, Member, Grantor string
	Admin                  bool
}

type database struct {
	Name, Owner     string
	AllowsSessions  bool
	ConnectionLimit int
	Marker          string
	Granted         []string // the roles that have all privileges
}

// catalog is the part of the server's state that a declaration refers to.
type catalog struct {
	major       int
	roles       []role
	memberships []membership
	databases   []database
	extensions  []string // available for installation
	// roleUses and databaseUses describe the objects that are declared absent, by name.
	roleUses     map[string]roleUses
	databaseUses map[string][]string
}

func (c *catalog) role(name string) (role, bool) {
	if i := slices.IndexFunc(c.roles, func(r role) bool { return r.Name == name }); i >= 0 {
		return c.roles[i], true
	}
	return role{}, false
}

func (c *catalog) database(name string) (database, bool) {
	if i := slices.IndexFunc(c.databases, func(d database) bool { return d.Name == name }); i >= 0 {
		return c.databases[i], true
	}
	return database{}, false
}

func collect[T any](ctx context.Context, conn *pgx.Conn, to pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	rows, err := conn.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, to)
}

func readCatalog(ctx context.Context, conn *pgx.Conn, d *config.Declaration) (*catalog, error) {
	var roles, databases, extensions []string
	for _, r := range d.Roles {
		roles, databases = append(append(roles, r.Name), r.In...), append(databases, r.Databases...)
	}
	for _, db := range d.Databases {
		roles, databases = append(roles, db.Owner), append(databases, db.Name)
		extensions = append(extensions, db.Extensions...)
	}
	c := new(catalog)
	var errs [5]error
	errs[0] = conn.QueryRow(ctx, "SELECT current_setting('server_version_num')::int / 10000").Scan(&c.major)
	c.roles, errs[1] = collect(ctx, conn, pgx.RowToStructByPos[role], `SELECT rolname::text, rolcanlogin, rolsuper,
  rolcreatedb, rolcreaterole, rolreplication, rolbypassrls, NOT rolinherit, rolconnlimit,
  left(coalesce(rolpassword, ''), 512)
 FROM pg_authid WHERE rolname::text = ANY ($1)`, roles)
	// Since PostgreSQL 16, the creator of a role has a membership that only lets it administer that role.
	c.memberships, errs[2] = collect(ctx, conn, pgx.RowToStructByPos[membership], `SELECT g.rolname::text,
  r.rolname::text, pg_get_userbyid(m.grantor)::text, m.admin_option
 FROM pg_auth_members m JOIN pg_authid g ON g.oid = m.roleid JOIN pg_authid r ON r.oid = m.member
 WHERE (g.rolname::text = ANY ($1) OR r.rolname::text = ANY ($1))
  AND NOT to_jsonb(m) @> '{"inherit_option": false, "set_option": false}' ORDER BY 1, 2, 3`, roles)
	c.databases, errs[3] = collect(ctx, conn, pgx.RowToStructByPos[database], `SELECT datname::text,
  pg_get_userbyid(datdba)::text, datallowconn, datconnlimit, `+markerOfDatabase+`,
  ARRAY(SELECT pg_get_userbyid(grantee)::text FROM aclexplode(datacl) WHERE grantee <> 0
   GROUP BY grantee HAVING count(DISTINCT privilege_type) = 3)
 FROM pg_database d WHERE datname::text = ANY ($1)`, databases)
	if len(extensions) > 0 {
		c.extensions, errs[4] = collect(ctx, conn, pgx.RowTo[string],
			"SELECT name::text FROM pg_available_extensions WHERE name::text = ANY ($1)", extensions)
	}
	if err := errors.Join(errs[:]...); err != nil {
		return nil, fmt.Errorf("could not read the roles and databases: %w", err)
	}
	return c, nil
}

// readUses reads what depends on the roles and databases that d drops. It ignores the sessions that unused returns.
func (c *catalog) readUses(
	ctx context.Context, conn *pgx.Conn, d *config.Declaration, unused func(context.Context) []int,
) (err error) {
	ignored := sync.OnceValue(func() []int { return append([]int{}, unused(ctx)...) }) // nil would be NULL
	c.roleUses, c.databaseUses = map[string]roleUses{}, map[string][]string{}
	for _, r := range c.roles {
		if d.Role(r.Name).Absent() {
			if c.roleUses[r.Name], err = readRoleUses(ctx, conn, r.Name, ignored()); err != nil {
				return fmt.Errorf("could not inspect role %s: %w", r.Name, err)
			}
		}
	}
	for _, db := range c.databases {
		if d.Database(db.Name).Absent() {
			if c.databaseUses[db.Name], err = readDatabaseUses(ctx, conn, db.Name, ignored()); err != nil {
				return fmt.Errorf("could not inspect database %s: %w", db.Name, err)
			}
		}
	}
	return nil
}

// content is the state inside a database.
type content struct {
	marker     string
	extensions []string
	// empty reports that there is no table, view or sequence outside extensions, and no function, operator or type of
	// an ordinary user, which could take the place of one that a script uses.
	empty bool
}

func readContent(ctx context.Context, conn *pgx.Conn) (c content, err error) {
	err = conn.QueryRow(ctx, `SELECT `+markerOfDatabase+`, ARRAY(SELECT extname::text FROM pg_extension),
  NOT EXISTS (SELECT FROM pg_class c WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
   AND c.relpersistence <> 't' AND NOT EXISTS
    (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('e', 'i', 'a')))
  AND NOT `+ordinaryCode+`
 FROM pg_database d WHERE datname = current_database()`).Scan(&c.marker, &c.extensions, &c.empty)
	return c, err
}

// dependency is a group of objects that refer to a role.
type dependency struct {
	Inside   string // the database that contains the objects
	Database string // set if the object is a database
	Owned    bool
	Count    int
}

// roleUses is what refers to a role, apart from memberships.
type roleUses struct {
	dependencies []dependency
	connected    bool // it has open sessions
}

func readRoleUses(ctx context.Context, conn *pgx.Conn, role string, ignored []int) (u roleUses, err error) {
	u.dependencies, err = collect(ctx, conn, pgx.RowToStructByPos[dependency], `SELECT coalesce(i.datname::text, ''),
  coalesce(o.datname::text, ''), s.deptype = 'o', count(*)
 FROM pg_shdepend s JOIN pg_authid a ON s.refclassid = 'pg_authid'::regclass AND a.oid = s.refobjid
  LEFT JOIN pg_database i ON i.oid = s.dbid
  LEFT JOIN pg_database o ON s.classid = 'pg_database'::regclass AND o.oid = s.objid
 WHERE a.rolname::text = $1 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3`, role)
	if err != nil {
		return u, err
	}
	const sessions = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename::text = $1 AND pid <> ALL ($2::int[]))"
	err = conn.QueryRow(ctx, sessions, role, ignored).Scan(&u.connected)
	return u, err
}

// readDatabaseUses returns what uses a database. PostgreSQL itself would drop inactive slots together with it.
func readDatabaseUses(ctx context.Context, conn *pgx.Conn, name string, ignored []int) ([]string, error) {
	return collect(ctx, conn, pgx.RowTo[string], `
 SELECT 'open sessions' FROM pg_stat_activity WHERE datname::text = $1
  AND backend_type = 'client backend' AND application_name <> 'pgha' AND pid <> ALL ($2::int[])
 UNION SELECT 'replication slot ' || slot_name FROM pg_replication_slots WHERE database::text = $1
 UNION SELECT 'prepared transactions' FROM pg_prepared_xacts WHERE database::text = $1
 UNION SELECT 'subscription ' || subname FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
  WHERE datname::text = $1
 ORDER BY 1 LIMIT 10`, name, ignored)
}
