package tokenrotation

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/revoke"
)

// privileged selects the OIDs of the roles that can read the secret file, or become a role that can.
const privileged = `SELECT r.oid FROM pg_roles r JOIN pg_roles p ON pg_has_role(r.oid, p.oid, 'MEMBER')
WHERE p.rolsuper OR p.rolname IN ('pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program')`

// Features is what a rotation needs from other features.
type Features struct {
	// Connect opens a superuser session in a local database, by default the agent's.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// DeclaredRoles lists the roles whose passwords pgha has generated.
	DeclaredRoles func() []string
	// Rotate stores and sets the password of a role or of credential.RESTAPI.
	Rotate func(ctx context.Context, name, password string) error
	// EndRevokedSessions ends the sessions whose certificate is from a former cluster secret.
	EndRevokedSessions func(ctx context.Context) error
	// EndPoolerClients disconnects the poolers' clients of a role. tooOld is true if a pooler cannot do that.
	EndPoolerClients func(ctx context.Context, role string) (tooOld bool, err error)
}

// member carries out the steps on this member.
type member struct {
	feature.Env
	identity *pki.Identity
	features Features
	reload   func() error
}

// Register adds the route Path, and the report of an unfinished rotation. reload rereads the configuration.
func Register(host *feature.Host, identity *pki.Identity, features Features, reload func() error) {
	m := &member{host.Env, identity, features, reload}
	feature.Route[Request, Reply]{
		Method: http.MethodPost, Path: Path, Access: api.Member, Timeout: RequestTimeout, Serve: m.serve,
	}.Mount(host)
	host.AddService(feature.Service{Name: "token rotation", LeaderOnly: true, Run: reportUnfinished})
	host.AddService(feature.Service{Name: "former passwords", LeaderOnly: true, Run: m.watchFormerPasswords})
}

func reportUnfinished(ctx context.Context, env feature.Env) error {
	const source = "rotation"
	unfinished := func() bool {
		id, _ := Key.In(env.Snapshot())
		return id != ""
	}
	for env.Await(ctx, unfinished) {
		env.Problems.Set(source, Codes().New(RotationUnfinished, "the rotation of the token has not finished").
			WithRemedy("if it is no longer running, repeat it on any member: pgha-agent rotate-token; "+
				"that also restores the superuser's password"))
		env.Await(ctx, func() bool { return !unfinished() })
		env.Problems.Clear(source)
	}
	return nil
}

// serve returns an error for a step that has not taken effect yet. The command then repeats it.
func (m *member) serve(req *http.Request, r Request) (reply Reply, err error) {
	ctx := req.Context()
	if err := m.admit(ctx, r); err != nil {
		return reply, err
	}
	// The steps in SQL reach a stopped server through replication.
	var conn *pgx.Conn
	if m.Member.State().Running {
		if conn, err = m.features.Connect(ctx, ""); err != nil {
			return reply, fmt.Errorf("could not connect to PostgreSQL: %w", err)
		}
		defer func() { _ = conn.Close(ctx) }() // every statement has been committed
		reply.Primary = feature.RequirePrimary(m.Member) == nil
	}
	s := step{member: m, Request: r, conn: conn, reply: &reply}
	run := map[Step]func(context.Context) error{
		Check: s.check, Lock: s.lock, Trust: s.changeSecret, Issue: s.changeSecret, Drop: s.drop,
		Passwords: s.changePasswords, Files: s.writeFiles, Poolers: s.changePoolers,
	}[r.Step]
	if run == nil {
		return reply, feature.BadRequest(errors.New("unknown step; install the same version of pgha on all members"))
	}
	if err = run(ctx); err == nil && r.Step != Check {
		m.Log.Info("completed a step of the token's rotation", zap.String("step", string(r.Step)),
			zap.String("remote", req.RemoteAddr))
	}
	return reply, err
}

func (m *member) admit(ctx context.Context, r Request) error {
	if tls := m.Settings().Config.Pgha.TLS; tls.SecretFile != SecretFile || !tls.Required() {
		return errhint.With(errors.New("it does not require TLS with the secret in "+SecretFile), ManualHint)
	}
	if r.Step == Check {
		return nil
	}
	snapshot, err := m.Store.Load(ctx)
	if err != nil {
		return fmt.Errorf("could not read the consensus store: %w", err)
	}
	if id, _ := Key.In(snapshot); id == "" || id != r.ID {
		return errors.New("another rotation has begun since this one")
	}
	return nil
}

// step is one Request in progress. conn is nil if PostgreSQL is not running.
type step struct {
	*member
	Request
	conn  *pgx.Conn
	reply *Reply
}

// role returns the name of an account, or "" if this member does not have it.
func (s step) role(label string) string {
	for _, a := range Accounts(s.Settings().Config) {
		if a.Label == label {
			return a.Name
		}
	}
	return ""
}

func (s step) check(ctx context.Context) error {
	if err := callHelper(ctx, s.Request); err != nil || s.conn == nil {
		return err
	}
	if s.role(Superuser) != "" {
		config := s.conn.Config()
		config.Password = ""
		conn, err := postgres.Connect(ctx, config)
		if err != nil {
			return errhint.With(fmt.Errorf("the agent could not log in without the superuser's password: %w", err),
				"restore the rule \"local all postgres peer\" in pg_hba, and postgresql.use_unix_socket")
		}
		_ = conn.Close(ctx) // it was not used
	}
	var delayed bool
	const query = "SELECT pg_is_in_recovery() AND current_setting('recovery_min_apply_delay') <> '0'"
	if err := s.conn.QueryRow(ctx, query).Scan(&delayed); err != nil {
		return err
	}
	if delayed {
		return errhint.With(errors.New("it replays with a delay, and would accept the old passwords for that long"),
			"remove recovery_min_apply_delay until the rotation has finished")
	}
	s.reply.Generated = s.features.DeclaredRoles()
	replication := s.Settings().Config.PostgreSQL.Authentication.Replication.Username
	return listLogins(ctx, s.conn, []string{s.role(Superuser), replication, s.role(Rewind), s.role(Pooler)}, s.reply)
}

// lock also ends the sessions of dropped roles, which may have been an intruder's.
func (s step) lock(ctx context.Context) error {
	if s.conn == nil {
		return nil
	}
	return s.setPassword(ctx, s.role(Superuser), "", func() error {
		_, err := revoke.EndSessionsAndLogins(ctx, s.conn,
			"a.usesysid IN ("+privileged+") OR a.usesysid IS NOT NULL AND a.usename IS NULL")
		return err
	})
}

// setPassword changes a password on the primary, or removes it if password is empty, and verifies that this server has
// the change. It calls end before the change, because a session could undo it, and again afterwards. A role that does
// not exist is skipped.
func (s step) setPassword(ctx context.Context, role, password string, end func() error) error {
	isSet := func() (bool, error) {
		var verifier string
		err := s.conn.QueryRow(ctx, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname::text = $1",
			role).Scan(&verifier)
		if errors.Is(err, pgx.ErrNoRows) {
			return true, nil
		}
		return err == nil && (verifier == password || postgres.PasswordMatches(verifier, password)), err
	}
	done, err := isSet()
	if err == nil && !done && s.reply.Primary {
		clause := "PASSWORD NULL"
		if password != "" {
			clause, err = postgres.PasswordClause(password)
		}
		if err = errors.Join(err, end()); err == nil {
			_, err = s.conn.Exec(ctx, "ALTER ROLE "+pgx.Identifier{role}.Sanitize()+" "+clause)
		}
		done = true
	}
	if err == nil && done {
		if err = end(); err == nil {
			done, err = isSet()
		}
	}
	switch {
	case err != nil:
		return fmt.Errorf("could not change the password of role %s: %w", role, err)
	case !done:
		return errhint.With(fmt.Errorf("it has not replayed the change of role %s", role), "check pghactl list")
	}
	return nil
}

func (s step) endRole(ctx context.Context, role string) func() error {
	return func() error {
		_, err := revoke.EndRoleSessions(ctx, s.conn, role)
		return err
	}
}

func (s step) drop(ctx context.Context) error {
	if err := s.changeSecret(ctx); err != nil || s.conn == nil {
		return err
	}
	return s.features.EndRevokedSessions(ctx)
}

func (s step) changePasswords(ctx context.Context) error {
	for _, a := range Accounts(s.Settings().Config) {
		if a.Label != Pooler {
			if err := s.changeOwnPassword(ctx, a); err != nil {
				return err
			}
		}
	}
	password := s.Passwords[Admin]
	if password == "" || s.conn == nil {
		return nil
	}
	return s.setPassword(ctx, Admin, password, s.endRole(ctx, Admin))
}

func (s step) changeOwnPassword(ctx context.Context, a Account) error {
	password := s.Passwords[a.Label]
	switch {
	case password == "":
		return feature.BadRequest(fmt.Errorf("the request lacks the password of %s", a.Name))
	case a.Password != password && !s.reply.Primary:
		return fmt.Errorf("it has not received the password of %s from the leader", a.Name)
	case a.Password != password:
		// A member that has not confirmed fetches the password, and fails this step until then.
		return s.features.Rotate(ctx, a.Name, password)
	case s.conn == nil || a.Label == RESTAPI:
		return nil
	}
	// The leader's request to end the sessions does not wait for a standby that lags, and may have been interrupted.
	return s.setPassword(ctx, a.Name, password, s.endRole(ctx, a.Name))
}

func (s step) writeFiles(ctx context.Context) error {
	if err := callHelper(ctx, s.Request); err != nil {
		return err
	}
	if err := s.reload(); err != nil {
		return fmt.Errorf("could not reload the configuration: %w", err)
	}
	for _, a := range Accounts(s.Settings().Config) {
		if a.Password != s.Passwords[a.Label] {
			return errhint.With(fmt.Errorf("it does not use the new password of %s", a.Name),
				"check pghactl list, and that no variable in /etc/pgha/pgha.env sets it")
		}
	}
	return nil
}

// changePoolers ends the sessions of the poolers' role only once they have the new password, because their lookups
// continue on those sessions until then.
func (s step) changePoolers(ctx context.Context) error {
	role := s.role(Pooler)
	if role == "" || s.conn == nil {
		return nil
	}
	if s.Passwords[Pooler] == "" {
		return feature.BadRequest(fmt.Errorf("the request lacks the password of %s", role))
	}
	if err := s.setPassword(ctx, role, s.Passwords[Pooler], func() error { return nil }); err != nil {
		return err
	}
	admin := ""
	if s.Passwords[Admin] != "" {
		admin = Admin // a pooled client outlives its server connection
	}
	tooOld, err := s.features.EndPoolerClients(ctx, admin)
	if err != nil {
		return err
	}
	if tooOld {
		s.reply.Warning = "To end the poolers' sessions of the old passwords, run this on each host:\n" +
			"systemctl restart pgha-pooler pgha-pooler-read"
	}
	return s.setPassword(ctx, role, s.Passwords[Pooler], s.endRole(ctx, role))
}
