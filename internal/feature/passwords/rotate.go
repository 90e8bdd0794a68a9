package passwords

import (
	"context"
	"crypto/md5" //nolint:gosec // see hashMatches
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	baseaccount "github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/revoke"
)

// RotatePath is the REST route that rotates a password. It takes a RotateRequest and returns a Rotation.
const RotatePath = "/pgha/rotate-password"

// RotateTimeout limits one rotation.
const RotateTimeout = 45 * time.Second

const finishInterval = 8 * feature.TickInterval

// RotateRequest selects a password.
type RotateRequest struct {
	Name     string `json:"name"`               // a role, or RESTAPI
	Password string `json:"password,omitempty"` // the new password; empty to generate one
}

// Rotation is the result of a rotation. Its JSON form is documented output of pghactl.
type Rotation struct {
	Name string `json:"name"`
	// Location describes where the new password can be read.
	Location string `json:"location"`
	// Setting is the setting of the members that the new password overrides, if any.
	Setting string `json:"setting,omitempty"`
	// Unconfirmed has the reason for each running member that did not confirm the new password.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}

// Rotator changes passwords on the leader.
type Rotator struct {
	Vault   *Vault
	Secrets *Secrets
	Member  feature.Member
	Log     *zap.Logger
	// Connect opens a superuser session in a local database, by default the agent's.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// Changed is called after the password of a role was set in PostgreSQL.
	Changed func(ctx context.Context, role, password string)
	// Busy has the size 1, and is held by everything that changes roles.
	Busy *semaphore.Weighted
	// HasSecondSite reports whether another site logs in with the members' passwords. It may be nil.
	HasSecondSite func() bool

	published map[string]int64 // the versions that were written to the members' Secret; guarded by Busy
}

// LoginStore returns the place of the declared roles' passwords.
func (r *Rotator) LoginStore() credential.LoginStore {
	if r.Secrets.Settings().RoleSecret != "" {
		return r.Secrets
	}
	return r.Vault
}

func (r *Rotator) route() feature.Route[RotateRequest, Rotation] {
	return feature.Route[RotateRequest, Rotation]{
		Method: http.MethodPost, Path: RotatePath, Access: api.Admin, Serve: r.serve,
		Action: "rotate a password",
	}
}

func (r *Rotator) serve(req *http.Request, request RotateRequest) (Rotation, error) {
	if request.Name == "" {
		return Rotation{}, feature.BadRequest(errors.New(`expected {"name": ROLE}`))
	}
	// A client that disconnects must not interrupt the steps.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(req.Context()), RotateTimeout)
	defer cancel()
	result, err := r.Rotate(ctx, request)
	if err != nil {
		return result, feature.Refuse(http.StatusConflict, "rotation_failed", err)
	}
	return result, nil
}

// Rotate stores a new password and then sets it in PostgreSQL. If it is interrupted in between, the leader completes
// the change. The sessions of the members' own roles are ended.
func (r *Rotator) Rotate(ctx context.Context, req RotateRequest) (Rotation, error) {
	result := Rotation{Name: req.Name}
	if err := baseaccount.CheckPassword(req.Password); err != nil {
		return result, err
	}
	if req.Password == "" {
		req.Password = rand.Text()
	}
	if err := feature.RequirePrimary(r.Member); err != nil {
		return result, err
	}
	if err := r.Busy.Acquire(ctx, 1); err != nil {
		return result, errhint.With(errors.New("another change of roles or databases is still running"), "retry later")
	}
	defer r.Busy.Release(1)
	conn, err := r.Connect(ctx, "")
	if err != nil {
		return result, fmt.Errorf("could not connect to the primary: %w", err)
	}
	defer func() { _ = conn.Close(ctx) }()
	if req.Name != credential.RESTAPI {
		if _, err := verifierOf(ctx, conn, req.Name); errors.Is(err, pgx.ErrNoRows) {
			return result, errhint.With(fmt.Errorf("role %q does not exist", req.Name),
				"to create it, declare it and run pghactl apply")
		} else if err != nil {
			return result, fmt.Errorf("could not read the role: %w", err)
		}
	}
	a, ofMembers := findAccount(r.Vault.opts.Config(), req.Name)
	if ofMembers {
		result, err = r.saveForMembers(ctx, a, req.Password)
	} else {
		result, err = r.saveForRole(ctx, req.Name, req.Password)
	}
	if err != nil {
		return result, err
	}
	if req.Name != credential.RESTAPI {
		err = setPassword(ctx, conn, req.Name, req.Password)
	}
	if err == nil && !ofMembers {
		r.Changed(ctx, req.Name, req.Password)
	}
	if err == nil {
		var unconfirmed []string
		unconfirmed, err = r.endSessions(ctx, conn, req.Name)
		if len(result.Unconfirmed) == 0 {
			result.Unconfirmed = unconfirmed
		}
	}
	if err == nil {
		err = r.publish(ctx)
	}
	if err != nil {
		return result, errhint.With(fmt.Errorf("the new password is stored, but the rotation is incomplete: %w", err),
			"the leader retries; check pghactl list, or repeat the command")
	}
	r.Log.Info("rotated a password", zap.String("name", req.Name), zap.Strings("unconfirmed", result.Unconfirmed))
	return result, nil
}

func (r *Rotator) saveForRole(ctx context.Context, role, password string) (result Rotation, err error) {
	loginStore := r.LoginStore()
	result = Rotation{Name: role, Location: loginStore.Location(role)}
	login, err := loginStore.Load(ctx, role)
	if err != nil && !errors.Is(err, credential.ErrUnavailable) {
		return result, err
	}
	if err == nil && login.Password == "" {
		return result, errhint.With(fmt.Errorf("pgha does not manage the password of role %q", role),
			"declare the role with password: generate, or use \\password in psql")
	}
	result.Unconfirmed, err = loginStore.Save(ctx, role, credential.Login{Password: password, Database: login.Database})
	return result, err
}

func (r *Rotator) saveForMembers(ctx context.Context, a account, password string) (result Rotation, err error) {
	v := r.Vault
	result = Rotation{Name: a.name, Location: v.Location(a.name), Setting: a.setting}
	if secret := r.Secrets.Settings().MemberSecret; secret != "" && a.secretKey != "" {
		result.Location, result.Setting = fmt.Sprintf("Secret %s, key %s", secret, a.secretKey), ""
	}
	if !a.password.IsSet() {
		return result, errhint.With(fmt.Errorf("%s is not set, so there is no password to rotate", a.setting),
			"set it on all members")
	}
	if r.HasSecondSite != nil && r.HasSecondSite() {
		return result, errhint.With(errors.New("the cluster has a second site, which would keep the old password"),
			"remove that site, rotate the password, and create the site again")
	}
	if !v.shared {
		return result, errhint.With(
			errors.New("the members cannot exchange a password without TLS; nothing was changed"),
			"set pgha.tls with mode: required, or change %s by hand as described in /usr/share/doc/pgha/docs/security.md", a.setting,
		)
	}
	if failures := v.prepare(ctx); len(failures) > 0 {
		return result, errhint.With(
			fmt.Errorf("not all members can take a new password; nothing was changed: %s", strings.Join(failures,
				"; ")),
			"each member in pghactl list must respond, and have a valid configuration file")
	}
	v.changing.Lock()
	defer v.changing.Unlock()
	old := v.all()[a.name]
	e := entry{Login: credential.Login{Password: password}}
	for _, earlier := range append([]string{a.password.Reveal(), old.Password}, old.Replaces...) {
		if earlier != "" && earlier != password && !slices.Contains(e.Replaces, earlier) {
			e.Replaces = append(e.Replaces, earlier)
		}
	}
	result.Unconfirmed, err = v.put(ctx, a.name, e)
	return result, err
}

// publish writes the members' rotated passwords to their Kubernetes Secret, from which new pods read them.
func (r *Rotator) publish(ctx context.Context) error {
	secret := r.Secrets.Settings().MemberSecret
	entries := r.Vault.all()
	outdated := r.Vault.outdated()
	for _, a := range accounts(r.Vault.opts.Config()) {
		e := entries[a.name]
		unpublished := secret != "" && a.secretKey != "" && e.Version != r.published[a.secretKey]
		inEffect := e.Password == a.password.Reveal() && !slices.Contains(outdated, a.name)
		if !unpublished || !inEffect {
			continue
		}
		if err := r.Secrets.patch(ctx, secret, map[string][]byte{a.secretKey: []byte(e.Password)}); err != nil {
			return err
		}
		if r.published == nil {
			r.published = map[string]int64{}
		}
		r.published[a.secretKey] = e.Version
	}
	return nil
}

// Service returns the service that completes rotations. PostgreSQL can still have the previous password after a crash,
// a change of the leader or a restore. A new leader checks immediately, because its standbys may be unable to log in.
// The service is not LeaderOnly, because in a synchronous mode that waits for a standby to connect.
func (r *Rotator) Service() feature.Service {
	leads := func() bool {
		s := r.Member.State()
		return s.Writable && s.Leader == s.Name && len(r.Vault.all()) > 0
	}
	return feature.Service{Name: "complete password rotations", Run: func(ctx context.Context, env feature.Env) error {
		const source = "rotation"
		defer env.Problems.Clear(source)
		for env.Await(ctx, leads) {
			// A password that this member has yet to fetch is set soon after it has. Publishing waits likewise.
			interval := finishInterval
			if len(r.Vault.outdated()) > 0 || !feature.IsPrimary(r.Member) {
				interval = syncInterval
			}
			if err := r.finish(ctx); err == nil {
				env.Problems.Clear(source)
			} else if ctx.Err() == nil {
				env.Problems.Set(source, Codes().New(PasswordNotApplied, "could not complete a rotation: %v", err))
				interval = syncInterval
			}
			// The end of the leadership ends the wait, so that the next one begins with a check.
			waiting, cancel := context.WithTimeout(ctx, interval)
			if env.Await(waiting, func() bool { return !leads() }) {
				env.Problems.Clear(source)
			}
			cancel()
		}
		return nil
	}}
}

func (r *Rotator) finish(ctx context.Context) error {
	if err := r.Busy.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.Busy.Release(1)
	ctx, cancel := context.WithTimeout(ctx, RotateTimeout)
	defer cancel()
	if entries := r.Vault.rotated(); len(entries) > 0 {
		conn, err := r.Connect(ctx, "")
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close(ctx) }()
		for role, e := range entries {
			if err := r.finishRole(ctx, conn, role, e); err != nil {
				return err
			}
		}
	}
	if !feature.IsPrimary(r.Member) {
		return nil // unlike the local server, the Secret is shared with a possible successor
	}
	return r.publish(ctx)
}

// rotated returns the entries of the roles in which this member may complete a rotation.
func (v *Vault) rotated() map[string]entry {
	entries, outdated := maps.Clone(v.all()), v.outdated()
	maps.DeleteFunc(entries, func(name string, e entry) bool {
		if a, found := findAccount(v.opts.Config(), name); found && a.password.Reveal() != e.Password {
			return true // the agent would lock itself out
		}
		return len(e.Replaces) == 0 || name == credential.RESTAPI || slices.Contains(outdated, name)
	})
	return entries
}

// supersedes reports whether the role's hash in pg_authid is that of a replaced password. Any other password was set by
// an operator.
func (e entry) supersedes(hash, role string) bool {
	matches := func(password string) bool { return hashMatches(hash, role, password) }
	return !matches(e.Password) && slices.ContainsFunc(e.Replaces, matches)
}

// finishRole replaces only a superseded password.
func (r *Rotator) finishRole(ctx context.Context, conn *pgx.Conn, role string, e entry) error {
	verifier, err := verifierOf(ctx, conn, role)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return err
	}
	if !e.supersedes(verifier, role) {
		return nil
	}
	if err := setPassword(ctx, conn, role, e.Password); err != nil {
		return err
	}
	r.Changed(ctx, role, e.Password)
	r.Log.Info("replaced a superseded password in PostgreSQL", zap.String("role", role))
	_, err = r.endSessions(ctx, conn, role) // the leader must not depend on a standby here
	return err
}

// hashMatches reports whether hash, from pg_authid, is a SCRAM verifier or an MD5 hash of the role's password.
func hashMatches(hash, role, password string) bool {
	legacy := md5.Sum([]byte(password + role)) //nolint:gosec // only recognizes a hash that PostgreSQL has stored
	return hash == fmt.Sprintf("md5%x", legacy) || postgres.PasswordMatches(hash, password)
}

func verifierOf(ctx context.Context, conn *pgx.Conn, role string) (verifier string, err error) {
	err = conn.QueryRow(ctx, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname::text = $1",
		role).Scan(&verifier)
	return verifier, err
}

func setPassword(ctx context.Context, conn *pgx.Conn, role, password string) error {
	clause, err := postgres.PasswordClause(password)
	if err == nil {
		_, err = conn.Exec(ctx, "ALTER ROLE "+pgx.Identifier{role}.Sanitize()+" "+clause)
	}
	if err != nil {
		return fmt.Errorf("could not set the password of role %s: %w", role, err)
	}
	return nil
}

// endSessionsPath is the route on which the leader has a standby end the sessions of one of the members' roles.
const endSessionsPath = "/pgha/end-sessions"

// replayTimeout is how long a standby waits for the new password before it ends the sessions of the old one.
const replayTimeout = 2 * time.Second

// endSessions ends the sessions of a role on all members, if it is one of their own. It returns the reason for each
// standby that did not confirm.
func (r *Rotator) endSessions(ctx context.Context, conn *pgx.Conn, role string) (unconfirmed []string, _ error) {
	if !r.Vault.opts.Config().IsMemberRole(role) {
		return nil, nil
	}
	if err := r.endLocalSessions(ctx, conn, role); err != nil {
		return nil, err
	}
	return r.Vault.eachPeer(ctx, func(ctx context.Context, to client.Target) error {
		_, err := r.Vault.opts.Request(ctx, http.MethodPost, to, endSessionsPath, RotateRequest{Name: role})
		return err
	}), nil
}

func (r *Rotator) endLocalSessions(ctx context.Context, conn *pgx.Conn, role string) error {
	ended, err := revoke.EndRoleSessions(ctx, conn, role)
	if ended > 0 {
		r.Log.Info("ended the sessions of a replaced password", zap.String("role", role), zap.Int("sessions", ended))
	}
	return err
}

func (r *Rotator) serveEndSessions(req *http.Request, request RotateRequest) (none feature.NoBody, _ error) {
	ctx, role := req.Context(), request.Name
	if !r.Vault.opts.Config().IsMemberRole(role) {
		return none, feature.BadRequest(errors.New("the members do not use this role"))
	}
	if !r.Member.State().Running {
		return none, nil
	}
	conn, err := r.Connect(ctx, "")
	if err != nil {
		return none, err
	}
	defer func() { _ = conn.Close(ctx) }()
	for until := time.Now().Add(replayTimeout); time.Now().Before(until); wait.Sleep(ctx, replayTimeout/20) {
		if verifier, err := verifierOf(ctx, conn, role); err != nil || !r.Vault.all()[role].supersedes(verifier, role) {
			break
		}
	}
	return none, r.endLocalSessions(ctx, conn, role)
}

// DeclaredRoles returns the roles, other than the members' own, whose passwords the vault holds.
func (v *Vault) DeclaredRoles() (roles []string) {
	for name, e := range v.all() {
		if _, own := findAccount(v.opts.Config(), name); !own && e.Password != "" {
			roles = append(roles, name)
		}
	}
	slices.Sort(roles)
	return roles
}

// RequestRotation has the leader change a password.
func RequestRotation(ctx context.Context, c *admin.Client, state *cluster.State, req RotateRequest) (Rotation, error) {
	if leader, found := state.Find(state.Leader.Name); found && req.Password != "" &&
		!strings.HasPrefix(leader.APIURL, "https:") {
		return Rotation{}, errhint.With(
			errors.New("the REST API has no TLS, so the password would be sent in clear text"),
			"omit --password-file to generate a password, or set pgha.tls",
		)
	}
	return admin.PostToLeader[Rotation](ctx, c, state, RotateTimeout, RotatePath, req)
}
