package server

import (
	"context"
	"regexp"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

// createDefaultRoles carries out bootstrap.roles. A cluster from another method than initdb has its roles already.
func (s *serverData) createDefaultRoles(ctx context.Context, cfg *config.Config) error {
	given := cfg.Bootstrap.Roles
	if !given.IsSet() || cfg.Bootstrap.Method != InitdbMethod {
		return nil
	}
	major, err := s.pg.Data.MajorVersion()
	if err != nil {
		return err
	}
	roles := profile.Roles{Database: given.Database}
	superuser := cfg.PostgreSQL.Authentication.Superuser.Username
	if superuser != profile.AdminRole { // otherwise initdb has created the role
		if roles.AdminVerifier, err = verifierOf(given.AdminPassword); err != nil {
			return err
		}
	}
	if superuser != profile.AppRole {
		if roles.AppVerifier, err = verifierOf(given.AppPassword); err != nil {
			return err
		}
	}
	return s.pg.Bootstrap.Execute(ctx, roles.Statements(major))
}

var scramVerifier = regexp.MustCompile(`^SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/=]+:[A-Za-z0-9+/=]+$`)

// verifierOf returns the SCRAM verifier of a password, which may be one already. It returns "" for no password.
func verifierOf(password config.Secret) (string, error) {
	if !password.IsSet() || scramVerifier.MatchString(password.Reveal()) {
		return password.Reveal(), nil
	}
	return postgres.SCRAMVerifier(password.Reveal())
}
