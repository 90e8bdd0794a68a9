package declaration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/config"
)

// marker is the database setting that records its initialization. It is written in the transaction of init_sql, is
// replicated and restored with the database, and only a superuser can reset it.
const marker = "pgha.init_sql"

// Values of marker.
const (
	markerNone    = "none" // the database was created without a script
	markerDone    = "done"
	markerSkipped = "skipped" // the database was not empty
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
