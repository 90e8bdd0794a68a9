package declaration

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

const (
	ownRolesTimeout = time.Minute
	ownRolesRetry   = 5 * time.Second
)

// ownRolesService returns the service for the roles of pgha that an existing cluster may lack. Their settings change
// only with a restart, so it has work once in the agent's lifetime.
func ownRolesService() feature.Service {
	done := false
	run := func(ctx context.Context, env feature.Env) error {
		due := func() bool {
			own := &env.Settings().Config.Pgha
			return !done && (own.MonitorPassword.IsSet() || own.CreateReplicationRole) && env.Member.State().Writable
		}
		var last feature.LastError
		for env.Await(ctx, due) {
			err := createOwnRoles(ctx, env)
			if last.Record(err) && ctx.Err() == nil {
				env.Log.Warn("could not create pgha's roles; retrying", zap.Error(err))
			}
			done = err == nil
			env.Tick(ctx, ownRolesRetry)
		}
		return nil
	}
	return feature.Service{Name: "pgha's roles", LeaderOnly: true, Run: run}
}

func createOwnRoles(ctx context.Context, env feature.Env) error {
	ctx, cancel := context.WithTimeout(ctx, ownRolesTimeout)
	defer cancel()
	conn, err := env.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // every statement has been committed
	c := env.Settings().Config
	if c.Pgha.CreateReplicationRole {
		user := c.PostgreSQL.Authentication.Replication
		if err := createReplicationRole(ctx, conn, user); err != nil {
			return fmt.Errorf("role %s: %w", user.Username, err)
		}
	}
	if c.Pgha.MonitorPassword.IsSet() {
		if err := setUpMonitorRole(ctx, conn, c.Pgha.MonitorPassword); err != nil {
			return fmt.Errorf("role %s: %w", profile.MonitorRole, err)
		}
	}
	return nil
}

// createReplicationRole leaves an existing role of that name unchanged.
func createReplicationRole(ctx context.Context, conn *pgx.Conn, user config.User) error {
	var exists bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname::text = $1)", user.Username).Scan(&exists)
	if err != nil || exists {
		return err
	}
	var password string
	if user.Password.IsSet() {
		if password, err = postgres.PasswordClause(user.Password.Reveal()); err != nil {
			return err
		}
	}
	_, err = conn.Exec(ctx, "CREATE ROLE "+quote(user.Username)+" LOGIN REPLICATION "+password)
	return err
}

func setUpMonitorRole(ctx context.Context, conn *pgx.Conn, password config.Secret) error {
	clause, err := postgres.PasswordClause(password.Reveal())
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, profile.MonitorRoleSQL+"ALTER ROLE "+profile.MonitorRole+" "+clause) // one transaction
	return err
}
