package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

// The lookup function is in pg_catalog for two reasons. The owner of a database cannot create or replace anything
// there, and so cannot make the pooler's role run other code. And pg_dump omits it, provided that it has no privileges
// of its own, so a dump can be restored where the role does not exist. It therefore checks the caller itself.
const (
	// authQuery returns noVerifier for a role that may not log in. PgBouncer before 1.26.2 takes NULL as the password
	// "md5", and from 1.23 it takes a missing row for a role that it has seen as the empty password. A name without a
	// role gets no row, because PgBouncer would keep each one in memory.
	authQuery = "SELECT rolname, COALESCE((SELECT passwd FROM pg_catalog.pgha_pooler_lookup($1)), '" + noVerifier +
		"') FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) $1"
	// noVerifier matches no password: its keys are hashes that consist of zeros.
	noVerifier = "SCRAM-SHA-256$4096:AAAAAAAAAAAAAAAAAAAAAA==$" + zeroKey + ":" + zeroKey
	zeroKey    = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="

	createLookup = `CREATE OR REPLACE FUNCTION pg_catalog.pgha_pooler_lookup(pg_catalog.text)
RETURNS TABLE (usename pg_catalog.name, passwd pg_catalog.text)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$%s$body$`

	lookupBody = pooledRole + ` AND session_user = '%s' AND NOT EXISTS (` + roleControllers + `session_user)
  AND EXISTS (` + markedRole + `session_user)
`
	// pooledRole selects the role $1 if it may log in through a pooler. It omits the roles without a password, and
	// those that can become a superuser or run programs on the server; see docs/security.md.
	pooledRole = `
SELECT rolname, rolpassword FROM pg_catalog.pg_authid r
WHERE rolname = $1::pg_catalog.name AND rolcanlogin AND NOT rolreplication AND rolpassword IS NOT NULL
  AND (rolvaliduntil IS NULL OR rolvaliduntil > pg_catalog.now())
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_authid p
    WHERE (p.rolsuper OR p.rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')
        OR p.rolcreaterole AND pg_catalog.current_setting('server_version_num')::integer < 160000)
      AND pg_catalog.pg_has_role(r.oid, p.oid, 'MEMBER'))
`
	// roleControllers, followed by a role's name, selects the ordinary roles that can act as that role or change its
	// password. From version 16, these include a role that has created it.
	roleControllers = `SELECT u.rolname FROM pg_catalog.pg_auth_members m
    JOIN pg_catalog.pg_authid u ON u.oid = m.member JOIN pg_catalog.pg_authid g ON g.oid = m.roleid
    WHERE NOT u.rolsuper AND g.rolname = `
	// markedRole, followed by a role's name, selects that role if it has the mark.
	markedRole = `SELECT FROM pg_catalog.pg_roles WHERE 'pgha.pooler=on' = ANY (rolconfig) AND rolname = `
)

// installTimeout bounds the work in one database.
const installTimeout = 10 * time.Second

// installer creates the role of the poolers, and the lookup function.
type installer struct {
	connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// accepted reports whether a pooler accepts the configured password.
	accepted func(context.Context) bool
	log      *zap.Logger

	// user and password are those that the role is known to have. installed holds the OIDs of the databases that are
	// done.
	user, password string
	installed      map[uint32]bool
	// last is the previous run, or zero if that has failed. authQuery is the setting that it has used.
	last      installRun
	authQuery bool
}

// installRun describes a successful run. position is the primary's WAL position before it.
type installRun struct {
	at         time.Time
	position   pgstate.LSN
	everywhere bool
}

// reinstallInterval limits how long a run counts as current. It may have missed a commit that was already in the WAL.
const reinstallInterval = time.Minute

// upToDate reports whether a run, which costs a new session, would find nothing to do. Roles and databases cannot
// change without WAL.
func (i *installer) upToDate(s config.Poolers, everywhere bool, position pgstate.LSN) bool {
	if position == 0 || position != i.last.position || everywhere != i.last.everywhere ||
		time.Since(i.last.at) >= reinstallInterval {
		return false
	}
	password, err := s.ReadPassword()
	return err == nil && password == i.password && s.UserName() == i.user && s.UsesAuthQuery() == i.authQuery
}

// record saves the result of a run for upToDate.
func (i *installer) record(everywhere bool, position pgstate.LSN, ok bool) {
	i.last = installRun{}
	if ok {
		i.last = installRun{at: time.Now(), position: position, everywhere: everywhere}
	}
}

type database struct {
	OID  uint32
	Name string
}

// run installs whatever is missing in authDatabase or everywhere, and returns the first failure as a problem.
func (i *installer) run(ctx context.Context, s config.Poolers, everywhere bool) []problem.Problem {
	var databases []database
	i.authQuery = s.UsesAuthQuery()
	err := i.session(ctx, "", func(ctx context.Context, conn *pgx.Conn) (err error) {
		if err := i.createRole(ctx, conn, s); err != nil {
			return fmt.Errorf("could not create role %s: %w", s.UserName(), err)
		}
		if s.UsesAuthQuery() {
			if err := checkControllers(ctx, conn, s.UserName()); err != nil {
				return err
			}
			rows, _ := conn.Query(ctx, `SELECT oid, datname FROM pg_database
				WHERE datallowconn AND datconnlimit <> -2 AND ($1 OR datname = $2)`, everywhere, authDatabase)
			databases, err = pgx.CollectRows(rows, pgx.RowToStructByPos[database])
			if err == nil && len(databases) == 0 {
				err = errors.New("the poolers look up passwords in the database " + authDatabase +
					", which is missing: create it, or set their auth_dbname")
			}
		}
		return err
	})
	for _, db := range databases {
		if i.installed[db.OID] {
			continue
		}
		failure := i.session(ctx, db.Name, i.createFunction)
		i.installed[db.OID] = failure == nil
		if failure != nil {
			err = cmp.Or(err, fmt.Errorf("could not install the lookup function in database %s: %w",
				printable(db.Name), failure))
		}
	}
	if err != nil {
		return []problem.Problem{Codes().New(PoolerSetupFailed, "%v", err)}
	}
	return nil
}

// checkControllers explains why the lookup function returns nothing.
func checkControllers(ctx context.Context, conn *pgx.Conn, role string) error {
	rows, _ := conn.Query(ctx, roleControllers+"$1 LIMIT 1", role)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if len(names) > 0 {
		return fmt.Errorf(
			"role %s is a member of %s and could read all verifiers: drop %[2]s, and pgha creates it again",
			printable(names[0]), role,
		)
	}
	return err
}

func (i *installer) session(ctx context.Context, database string, fn func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, installTimeout)
	defer cancel()
	conn, err := i.connect(ctx, database)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // every statement has been committed
	return fn(ctx, conn)
}

func (i *installer) createRole(ctx context.Context, conn *pgx.Conn, s config.Poolers) error {
	password, err := s.ReadPassword()
	if err != nil {
		return err
	}
	have := poolerRole{exists: true}
	err = conn.QueryRow(ctx, `SELECT coalesce(shobj_description(oid, 'pg_authid'), ''), coalesce(rolpassword, ''),
		EXISTS (`+markedRole+`$1) FROM pg_authid WHERE rolname = $1`,
		s.UserName()).Scan(&have.comment, &have.verifier, &have.marked)
	if errors.Is(err, pgx.ErrNoRows) {
		have.exists = false
	} else if err != nil {
		return err
	}
	if have.marked && i.user == s.UserName() && i.password == password {
		return nil
	}
	if !have.marked || i.user != s.UserName() {
		i.installed = map[uint32]bool{} // a dropped role has lost its CONNECT privileges
	}
	sql, postponed, err := roleStatement(s, password, have, func() bool { return i.accepted(ctx) })
	if err == nil && sql != "" {
		_, err = conn.Exec(ctx, sql)
	}
	if err != nil {
		return err
	}
	i.user, i.password = s.UserName(), password
	if postponed {
		i.password = ""
	}
	return nil
}

// poolerRole is the state of the role that has the poolers' name.
type poolerRole struct {
	exists, marked    bool
	comment, verifier string
}

// roleStatement returns the SQL that prepares the poolers' role, or "" if it must remain unchanged. A new password is
// postponed until accepted returns true, because a mistake in this member's file must not lock the poolers out.
//
// A role without the mark gets it only if its creator has known the password. Taking over any other would not be safe:
// a session that is already open could set the password again.
func roleStatement(
	s config.Poolers, password string, have poolerRole, accepted func() bool,
) (sql string, postponed bool, err error) {
	role := pgx.Identifier{s.UserName()}.Sanitize()
	clause, err := postgres.PasswordClause(password)
	switch matches := postgres.PasswordMatches(have.verifier, password); {
	case err != nil:
		return "", false, err
	case !have.exists:
		return profile.ReservePoolerRole(role) + "; ALTER ROLE " + role + " LOGIN " + clause, false, nil
	case !have.marked && matches:
		return "ALTER ROLE " + role + profile.MarkPoolerRole, false, nil
	case !have.marked && s.UsesAuthQuery():
		return "", false, errors.New("a role of this name exists with another password, and is not trusted to read " +
			"verifiers: correct the password in pgha.poolers, or drop the role, and pgha creates it again")
	case matches || !have.marked || have.comment != profile.PoolerRoleComment:
		return "", false, nil
	case have.verifier == "": // reserved
		return "ALTER ROLE " + role + " LOGIN " + clause, false, nil
	case !accepted():
		return "", true, nil
	}
	return "ALTER ROLE " + role + " " + clause, false, nil
}

func (i *installer) createFunction(ctx context.Context, conn *pgx.Conn) error {
	body := fmt.Sprintf(lookupBody, i.user) // the configuration allows only letters, digits and underscores
	var name string
	var current, mayConnect bool
	err := conn.QueryRow(ctx, `SELECT current_database(), has_database_privilege($1, current_database(), 'CONNECT'),
		EXISTS (SELECT FROM pg_proc WHERE oid = to_regprocedure('pg_catalog.pgha_pooler_lookup(text)') AND prosrc = $2)`,
		i.user, body).Scan(&name, &mayConnect, &current)
	if err == nil && !mayConnect {
		_, err = conn.Exec(ctx,
			"GRANT CONNECT ON DATABASE "+pgx.Identifier{name}.Sanitize()+" TO "+pgx.Identifier{i.user}.Sanitize())
	}
	if err != nil || current {
		return err
	}
	if _, err = conn.Exec(ctx, fmt.Sprintf(createLookup, body)); err == nil {
		i.log.Info("installed the poolers' lookup function", zap.String("database", name))
	}
	return err
}
