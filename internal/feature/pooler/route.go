package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/postgres"
)

// dialTimeout is short because a route may drop packets while it changes, and the next attempt may succeed.
const dialTimeout = 500 * time.Millisecond

// probesPerRoute is more than one because a proxy with slow health checks can alternate between the old and the new
// primary.
const probesPerRoute = 2

// SQLSTATE codes of a failed login.
const (
	classInvalidAuthorization = "28"
	codeNoPrivilege           = "42501"
	codeNoDatabase            = "3D000"
)

// openRoute opens a session on the server that a route currently leads to.
func openRoute(ctx context.Context, route endpoint) (conn *pgx.Conn, err error) {
	for _, database := range []string{"postgres", "template1"} {
		var cfg *pgx.ConnConfig
		if cfg, err = route.config(database); err != nil {
			return nil, err
		}
		cfg.DialFunc, cfg.DefaultQueryExecMode = (&net.Dialer{Timeout: dialTimeout}).DialContext, pgx.QueryExecModeExec
		conn, err = postgres.Connect(ctx, cfg)
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != codeNoDatabase {
			break
		}
	}
	return conn, err
}

// tryLogin opens a session in a database and closes it again.
func (e endpoint) tryLogin(ctx context.Context, database string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cfg, err := e.config(database)
	if err != nil {
		return err
	}
	cfg.RequireAuth = "scram-sha-256"
	conn, err := postgres.Open(ctx, cfg)
	if err != nil {
		return briefError{err}
	}
	return conn.Close(ctx)
}

// probeRoutes returns nil if all routes lead to a server that accepts writes.
func probeRoutes(ctx context.Context, routes []endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	errs := parallel.Map(slices.Repeat(routes, probesPerRoute), func(route endpoint) error {
		if err := probe(ctx, route); err != nil {
			return fmt.Errorf("could not reach the primary through %s: %w", printable(route.Address), briefError{err})
		}
		return nil
	})
	return cmp.Or(errs...)
}

// loginDenied reports whether a server has refused a probe for a reason that does not go away by waiting: pg_hba, the
// password, the CONNECT privilege or a missing database.
func loginDenied(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	return strings.HasPrefix(e.Code, classInvalidAuthorization) || e.Code == codeNoPrivilege || e.Code == codeNoDatabase
}

var errStandby = errors.New("the server is a standby")

func probe(ctx context.Context, route endpoint) error {
	conn, err := openRoute(ctx, route)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // the session has changed nothing
	standby := false
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_is_in_recovery()").Scan(&standby); err != nil {
		return err
	}
	if standby {
		return errStandby
	}
	return nil
}
