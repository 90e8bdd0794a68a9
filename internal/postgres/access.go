package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// rewindFunctions are those that pg_rewind calls on its source.
func rewindFunctions() []string {
	return []string{
		"pg_ls_dir(text, boolean, boolean)", "pg_stat_file(text, boolean)",
		"pg_read_binary_file(text)", "pg_read_binary_file(text, bigint, bigint, boolean)",
	}
}

// TryAccess logs in as a fresh copy and pg_rewind would one day, and says what would fail then. src is the leader, or this
// server itself if it leads: pg_hba.conf may well not let a machine in from itself. A source that does not answer is no finding.
func (s *Server) TryAccess(ctx context.Context, src Source, itself, rewind bool) (problems []string) {
	refused := func(role, setting, purpose string, err error) {
		var pg *pgconn.PgError
		if !errors.As(err, &pg) {
			return
		}
		switch {
		case pg.Code == codeWrongPassword:
			problems = append(problems, fmt.Sprintf("the password of role %s in this member's configuration (%s) is not the one that the servers have, or has run out: %s would fail. "+
				"Correct it there and reload the agent, or as a superuser: ALTER ROLE %s PASSWORD '…' VALID UNTIL 'infinity', or CREATE ROLE if it is missing there: "+
				"PostgreSQL does not tell",
				role, setting, purpose, pgx.Identifier{role}.Sanitize()))
		case pg.Code == "42501", pg.Code == "28000" && !itself:
			problems = append(problems, fmt.Sprintf("role %s (%s) is not let in at %s: %s would fail: %s", role, setting, src, purpose, pg.Message))
		}
	}
	if conn, err := s.connectReplication(ctx, src); err != nil {
		refused(s.now.Load().Replication.Username, "postgresql.authentication.replication", "a fresh copy, and replication,", err)
	} else {
		_ = conn.Close(ctx)
	}
	who := "rewind"
	if s.now.Load().Rewind.Username == s.now.Load().Superuser.Username {
		who = "superuser"
	} else if s.now.Load().Superuser.Password != "" {
		s.trySuperuser(ctx, refused)
	}
	if !rewind {
		return problems
	}
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		refused(s.now.Load().Rewind.Username, "postgresql.authentication."+who, "pg_rewind", err)
		return problems
	}
	defer closeConn(conn)
	if missing := missingRights(ctx, conn); len(missing) > 0 {
		list, role := strings.Join(missing, ", "), pgx.Identifier{s.now.Load().Rewind.Username}.Sanitize()
		problems = append(problems, fmt.Sprintf("pg_rewind would fail: its role lacks a right. On the primary, in database %s: GRANT EXECUTE ON FUNCTION %s TO %s",
			conn.Config().Database, list, role))
	}
	return problems
}

// missingRights are the functions that pg_rewind needs and its role may not call.
func missingRights(ctx context.Context, conn *pgx.Conn) (missing []string) {
	for _, f := range rewindFunctions() {
		may := true
		if err := conn.QueryRow(ctx, "SELECT pg_catalog.has_function_privilege($1, 'EXECUTE')", "pg_catalog."+f).Scan(&may); err == nil && !may {
			missing = append(missing, "pg_catalog."+f)
		}
	}
	return missing
}

// trySuperuser tries a password that nothing needs as long as the Unix socket asks for none.
func (s *Server) trySuperuser(ctx context.Context, refused func(role, setting, purpose string, err error)) {
	addrs, err := s.localAddresses()
	if err != nil || strings.HasPrefix(addrs[len(addrs)-1].Host, "/") {
		return
	}
	cfg, err := s.driverConfig(addrs[len(addrs)-1], s.opt.Database, s.now.Load().Superuser, localConnectTimeout)
	if err != nil {
		return
	}
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		closeConn(conn)
		return
	}
	if sqlState(err) == codeWrongPassword {
		refused(s.now.Load().Superuser.Username, "postgresql.authentication.superuser", "the agent's own sessions over TCP", err)
	}
}

// passwordNotice is how long before its end a password is named.
const passwordNotice = "14 days"

// Doubts names what makes a failover to this server, or from it, worse than it need be. rewinds: pg_rewind is to be used.
func (s *Server) Doubts(ctx context.Context, rewinds bool) (problems []string, err error) {
	err = s.withKept(ctx, func(conn *pgx.Conn) error {
		var torn bool
		if err := conn.QueryRow(ctx, "SELECT NOT pg_catalog.current_setting('full_page_writes')::bool").Scan(&torn); err != nil {
			return err
		}
		if torn && rewinds {
			problems = append(problems, "full_page_writes is off, and pg_rewind refuses such a server: after each failover a former primary is copied anew as a whole. "+
				"Switch it on, or use_pg_rewind off")
		}
		if s.major() < 15 { // it does not keep the version
			return nil
		}
		var names *string
		err := conn.QueryRow(ctx, `SELECT pg_catalog.string_agg(pg_catalog.quote_ident(datname), ', ' ORDER BY datname) FROM pg_catalog.pg_database
			WHERE datallowconn AND datcollversion <> pg_catalog.pg_database_collation_actual_version(oid)`).Scan(&names)
		if err == nil && names != nil {
			problems = append(problems, "the C library or ICU here sorts texts by another version than the indexes of these databases: "+*names+
				". Queries may miss rows while this server leads. Then, in each: REINDEX DATABASE …; ALTER DATABASE … REFRESH COLLATION VERSION")
		}
		return err
	})
	return problems, err
}

// RunningOut names passwords of the agent's roles that end soon: the next failover would find no standby that streams.
func (s *Server) RunningOut(ctx context.Context) (problems []string, err error) {
	err = s.withKept(ctx, func(conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, `SELECT pg_catalog.quote_ident(rolname), rolvaliduntil::text FROM pg_catalog.pg_roles
			WHERE rolname = ANY($1) AND rolvaliduntil < pg_catalog.now() + $2::interval ORDER BY rolname`,
			[]string{s.now.Load().Superuser.Username, s.now.Load().Replication.Username, s.now.Load().Rewind.Username}, passwordNotice)
		if err != nil {
			return err
		}
		var role, end string
		_, err = pgx.ForEachRow(rows, []any{&role, &end}, func() error {
			problems = append(problems, fmt.Sprintf("the password of role %s, with which the members connect to each other, is valid until %s: "+
				"ALTER ROLE %[1]s VALID UNTIL 'infinity'", role, end))
			return nil
		})
		return err
	})
	return problems, err
}
