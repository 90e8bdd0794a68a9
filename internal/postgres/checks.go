package postgres

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/problem"
)

// RewindFunctions returns the functions that pg_rewind calls on its source.
func RewindFunctions() []string {
	return []string{
		"pg_ls_dir(text, boolean, boolean)", "pg_stat_file(text, boolean)",
		"pg_read_binary_file(text)", "pg_read_binary_file(text, bigint, bigint, boolean)",
	}
}

// Checks finds problems that would prevent a start, a write, replication or a failover.
type Checks struct {
	*instance
	conns   *connector
	config  *ConfigFiles
	sources *Sources
	status  *Status
}

// CheckAccess logs in the way a future base backup and pg_rewind would, and returns the problems that would make them
// fail. src is the leader. If this server is the leader, itself is true and pg_hba.conf rejections are ignored, because
// a host need not accept connections from itself. An unreachable source is not reported.
func (c *Checks) CheckAccess(ctx context.Context, src Source, itself, rewind bool) (problems []problem.Problem) {
	refused := func(role, setting, purpose string, err error) {
		var pg *pgconn.PgError
		if !errors.As(err, &pg) {
			return
		}
		switch {
		case pg.Code == codeWrongPassword:
			problems = append(problems, problem.New(problem.LoginFailed,
				"password authentication failed for role %s: the password is wrong or has expired", role).
				WithEffect("%s would fail", purpose).
				WithRemedy("in psql on %[2]s, with the value of %[1]s.password in the quotes, run: %[3]s", setting, src.Name,
					alterRole(role, "PASSWORD '…' VALID UNTIL 'infinity';")))
		case pg.Code == "42501", pg.Code == "28000" && !itself:
			problems = append(problems, problem.New(problem.LoginFailed,
				"role %s (%s) is not allowed to connect to %s, so %s would fail: %s",
				role, setting, src, purpose, pg.Message).
				WithRemedy("check pg_hba.conf on that server; to restore an attribute, run there: %s",
					alterRole(role, "…")))
		}
	}
	if conn, err := c.sources.connectReplication(ctx, src); err != nil {
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "28000" || !c.withholdsWAL(ctx, src) {
			refused(c.now.Load().Replication.Username, "postgresql.authentication.replication",
				"base backups and replication", err)
		}
	} else {
		_ = conn.Close(ctx)
	}
	for i := range problems {
		problems[i].Service = problem.Replication
	}
	who := "rewind"
	if c.now.Load().Rewind.Username == c.now.Load().Superuser.Username {
		who = "superuser"
	} else if c.now.Load().Superuser.Password != "" {
		c.checkSuperuser(ctx, refused)
	}
	if !rewind {
		return problems
	}
	conn, err := c.sources.Connect(ctx, src)
	if err != nil {
		refused(c.now.Load().Rewind.Username, "postgresql.authentication."+who, "pg_rewind", err)
		return problems
	}
	defer closeConn(conn)
	if missing := missingPrivileges(ctx, conn); len(missing) > 0 {
		list, role := strings.Join(missing, ", "), pgx.Identifier{c.now.Load().Rewind.Username}.Sanitize()
		problems = append(problems, problem.New(problem.LoginFailed,
			"pg_rewind would fail because its role lacks privileges").
			WithRemedy("on the primary, in database %s: GRANT EXECUTE ON FUNCTION %s TO %s",
				conn.Config().Database, list, role))
	}
	return problems
}

// alterRole returns statements for an operator that change a role. They wait for no standby, because the standbys may
// need that change in order to connect.
func alterRole(role, options string) string {
	return "SET synchronous_commit = local; ALTER ROLE " + pgx.Identifier{role}.Sanitize() + " " + options
}

// missingPrivileges returns the functions that pg_rewind needs but its role cannot execute.
func missingPrivileges(ctx context.Context, conn *pgx.Conn) (missing []string) {
	for _, f := range RewindFunctions() {
		may := true
		if err := conn.QueryRow(ctx, "SELECT pg_catalog.has_function_privilege($1, 'EXECUTE')",
			"pg_catalog."+f).Scan(&may); err == nil && !may {
			missing = append(missing, "pg_catalog."+f)
		}
	}
	return missing
}

// checkSuperuser verifies the superuser's password over TCP. It is otherwise never used while the Unix socket requires
// no password.
func (c *Checks) checkSuperuser(ctx context.Context, refused func(role, setting, purpose string, err error)) {
	addrs, err := c.conns.localAddresses()
	if err != nil || strings.HasPrefix(addrs[len(addrs)-1].Host, "/") {
		return
	}
	cfg, err := c.conns.localConfig(addrs[len(addrs)-1], c.opt.Database, localConnectTimeout)
	if err != nil {
		return
	}
	conn, err := Connect(ctx, cfg)
	if err == nil {
		closeConn(conn)
		return
	}
	if sqlState(err) == codeWrongPassword {
		refused(c.now.Load().Superuser.Username, "postgresql.authentication.superuser", "the agent's TCP connections",
			err)
	}
}

// passwordNotice is how long before its expiry a password is reported.
const passwordNotice = "14 days"

// FailoverRisks returns the conditions that would make a failover to or from this server harmful. rewinds is true if
// use_pg_rewind is enabled.
func (c *Checks) FailoverRisks(ctx context.Context, rewinds bool) (problems []problem.Problem, err error) {
	err = c.status.withConn(ctx, func(conn *pgx.Conn) error {
		var torn bool
		if err := conn.QueryRow(ctx,
			"SELECT NOT pg_catalog.current_setting('full_page_writes')::bool").Scan(&torn); err != nil {
			return err
		}
		if torn && rewinds {
			problems = append(problems, problem.New(problem.RewindUnavailable,
				"full_page_writes is off, so pg_rewind fails and a former primary needs a base backup after each failover").
				WithRemedy("enable full_page_writes, or disable use_pg_rewind"))
		}
		capacity, err := cloneCapacity(ctx, conn)
		if err != nil {
			return err
		}
		problems = append(problems, capacity...)
		if c.major() < 15 { // earlier versions do not record the collation version
			return nil
		}
		var names *string
		err = conn.QueryRow(ctx, `SELECT pg_catalog.string_agg(pg_catalog.quote_ident(datname), ', ' ORDER BY datname) FROM pg_catalog.pg_database
			WHERE datallowconn AND datcollversion <> pg_catalog.pg_database_collation_actual_version(oid)`).
			Scan(&names)
		if err == nil && names != nil {
			problems = append(problems, problem.New(problem.CollationMismatch,
				"the C library or ICU on this host differs from the one that built the indexes, "+
					"so queries may miss rows in these databases: %s", *names).
				WithRemedy("while this server is the primary, run in each: "+
					"REINDEX DATABASE …; ALTER DATABASE … REFRESH COLLATION VERSION"))
		}
		return err
	})
	return problems, err
}

// cloneCapacity returns a problem if a primary has too few WAL senders or slots left for the base backup of a new
// member. Those of running base backups and of the agents' checks count as free.
func cloneCapacity(ctx context.Context, conn *pgx.Conn) (problems []problem.Problem, err error) {
	var standby bool
	var senders, slots int
	err = conn.QueryRow(ctx, `SELECT pg_is_in_recovery(),
		current_setting('max_wal_senders')::int -
			(SELECT count(*) FROM pg_stat_replication WHERE application_name NOT IN ('pg_basebackup', $1)),
		current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots WHERE NOT temporary)`,
		applicationName).Scan(&standby, &senders, &slots)
	if err != nil || standby {
		return nil, err
	}
	if senders < 2 {
		problems = append(problems, problem.New(problem.CloneBlocked,
			"a new member could not be cloned: a base backup needs two free WAL senders").WithRemedy("raise max_wal_senders"))
	}
	if slots < 1 {
		problems = append(problems, problem.New(problem.CloneBlocked,
			"a new member could not be cloned: all replication slots are in use").
			WithRemedy("raise max_replication_slots, or drop unused slots"))
	}
	return problems, nil
}

// ExpiringPasswords reports the agent's roles whose passwords expire soon. After expiry, no standby could reconnect at
// the next failover.
func (c *Checks) ExpiringPasswords(ctx context.Context) (problems []problem.Problem, err error) {
	err = c.status.withConn(ctx, func(conn *pgx.Conn) error {
		rows, err := conn.Query(ctx,
			`SELECT rolname, rolvaliduntil::text FROM pg_catalog.pg_roles
			WHERE rolname = ANY($1) AND rolvaliduntil < pg_catalog.now() + $2::interval ORDER BY rolname`,
			[]string{
				c.now.Load().Superuser.Username, c.now.Load().Replication.Username, c.now.Load().Rewind.Username,
			}, passwordNotice)
		if err != nil {
			return err
		}
		var role, end string
		_, err = pgx.ForEachRow(rows, []any{&role, &end}, func() error {
			problems = append(problems, problem.New(problem.PasswordExpiring,
				"the password of role %s, which members use to connect to each other, expires at %s", role, end).
				WithRemedy("on the primary: %s", alterRole(role, "VALID UNTIL 'infinity'")))
			return nil
		})
		return err
	})
	return problems, err
}

// withholdsWAL reports whether src rejects replication because of its agent's temporary line in pg_hba.conf, which needs
// no action.
func (c *Checks) withholdsWAL(ctx context.Context, src Source) bool {
	conn, err := c.sources.Connect(ctx, src)
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close(ctx) }() // the session has changed nothing
	var text []byte                        // the role for pg_rewind may read the data directory, but not the setting hba_file
	err = conn.QueryRow(ctx, "SELECT pg_catalog.pg_read_binary_file('pg_hba.conf')").Scan(&text)
	return err == nil && strings.Contains(string(text), withholdWALLine)
}
