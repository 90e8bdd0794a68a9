package tokenrotation

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

// watchFormerPasswords calls revokeFormerPasswords once on each new primary, whose data may come from a restore.
func (m *member) watchFormerPasswords(ctx context.Context, env feature.Env) error {
	for env.Await(ctx, func() bool { return env.Member.State().Writable }) {
		if err := m.revokeFormerPasswords(ctx); err != nil {
			env.Log.Warn("could not check for passwords of a former token", zap.Error(err))
			env.Tick(ctx, RequestTimeout/4)
			continue
		}
		env.Await(ctx, func() bool { return !env.Member.State().Writable })
	}
	return nil
}

// revokeFormerPasswords gives its current password to each role that has the one of a former token.
func (m *member) revokeFormerPasswords(ctx context.Context) error {
	c := m.Settings().Config
	former, err := textfile.ReadFile(c.Pgha.TLS.SecretFile + pki.FormerSuffix)
	if rotation, _ := Key.In(m.Snapshot()); rotation != "" || errors.Is(err, fs.ErrNotExist) {
		return nil // an unfinished rotation changes the passwords itself
	}
	text, err2 := textfile.ReadFile(c.Pgha.TLS.SecretFile)
	secrets := strings.Fields(string(text))
	if err := errors.Join(err, err2); err != nil || len(secrets) == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	conn, err := m.features.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // every statement has been committed
	s := step{member: m, conn: conn, reply: &Reply{Primary: true}}
	for _, a := range append([]Account{{Admin, Admin, profile.Password(secrets[0], Admin)}}, Accounts(c)...) {
		var verifier string
		err := conn.QueryRow(ctx, "SELECT coalesce(min(rolpassword), '') FROM pg_authid WHERE rolname::text = $1",
			a.Name).Scan(&verifier)
		if err == nil && slices.ContainsFunc(strings.Fields(string(former)), func(secret string) bool {
			old := profile.Password(secret, a.Label)
			return old != a.Password && postgres.PasswordMatches(verifier, old)
		}) {
			m.Log.Warn("replacing the password of a former token", zap.String("role", a.Name))
			err = s.setPassword(ctx, a.Name, a.Password, s.endRole(ctx, a.Name))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
