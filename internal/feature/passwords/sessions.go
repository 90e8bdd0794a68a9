package passwords

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/security"
)

// endSessionsPath is the route on which the leader has a standby end the sessions of one of the members' roles.
const endSessionsPath = "/pgha/end-sessions"

// replayTimeout is how long a standby waits for the new password before it ends the sessions of the old one.
const replayTimeout = 2 * time.Second

// endSessions ends the sessions of a role on all members, if it is one of their own. It returns the reason for each
// standby that did not confirm.
func (r *Rotator) endSessions(ctx context.Context, conn *pgx.Conn, role string) (unconfirmed []string, _ error) {
	if !IsMemberRole(r.Vault.opts.Config(), role) {
		return nil, nil
	}
	if err := r.endLocalSessions(ctx, conn, role); err != nil {
		return nil, err
	}
	return r.Vault.eachPeer(ctx, func(ctx context.Context, apiURL string) error {
		_, err := r.Vault.opts.Request(ctx, http.MethodPost, apiURL, endSessionsPath, RotateRequest{Name: role})
		return err
	}), nil
}

func (r *Rotator) endLocalSessions(ctx context.Context, conn *pgx.Conn, role string) error {
	ended, err := security.EndRoleSessions(ctx, conn, role)
	if ended > 0 {
		r.Log.Info("ended the sessions of a replaced password", zap.String("role", role), zap.Int("sessions", ended))
	}
	return err
}

func (r *Rotator) serveEndSessions(req *http.Request, request RotateRequest) (none feature.NoBody, _ error) {
	ctx, role := req.Context(), request.Name
	if !IsMemberRole(r.Vault.opts.Config(), role) {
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
