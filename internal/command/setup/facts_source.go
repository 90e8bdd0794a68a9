package setup

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

// sourceFacts describes the primary that a second site will follow.
type sourceFacts struct {
	needs hostfile.Needs
	// hasSlot is set if a slot has the name of the site's, and slotActive if it has a consumer.
	hasSlot, slotActive bool
}

const sourceQuery = `SELECT
 ARRAY(SELECT datname::text FROM pg_database
   WHERE datallowconn AND datconnlimit <> -2 AND has_database_privilege(oid, 'CONNECT')),
 ARRAY(SELECT DISTINCT unnest(ARRAY[datcollate, datctype]::text[]) FROM pg_database ORDER BY 1),
 ARRAY(SELECT d FROM pg_tablespace, pg_tablespace_location(oid) d WHERE d LIKE '/%' ORDER BY 1),
 EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = $1),
 EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = $1 AND active)`

var errInRecovery = errors.New("the server is a standby")

// observeSource implements facts.source. It logs in as the members do, so it also proves that a clone can begin.
func observeSource(ctx context.Context, h *hostfile.Host, hosts []string) (sourceFacts, error) {
	identity, err := h.Identity()
	if err != nil {
		return sourceFacts{}, err
	}
	var errs []error
	for _, address := range hosts {
		f, err := sourceServer{host: h, address: address, tls: identity.ClientConfig()}.inspect(ctx)
		if err == nil {
			return f, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", address, err))
	}
	return sourceFacts{}, errhint.With(
		fmt.Errorf("--standby: could not inspect the primary of cluster %s:\n%w", h.Cluster, errors.Join(errs...)),
		"check pghactl list on a member, and that this host can reach its port %d", h.Port)
}

// sourceServer is a member of the first site.
type sourceServer struct {
	host    *hostfile.Host
	address string
	tls     *tls.Config
}

func (s sourceServer) inspect(ctx context.Context) (f sourceFacts, _ error) {
	var databases []string
	var standby bool
	if err := s.query(ctx, "postgres", "SELECT pg_is_in_recovery()", nil, &standby); err != nil {
		return f, err
	} else if standby {
		return f, errInRecovery
	}
	err := s.query(ctx, "postgres", sourceQuery, []any{s.host.SiteSlot()},
		&databases, &f.needs.Locales, &f.needs.Tablespaces, &f.hasSlot, &f.slotActive)
	if err != nil {
		return f, err
	}
	for _, database := range databases {
		var libraries []string
		if err := s.query(ctx, database, librariesQuery, nil, &libraries); err != nil {
			return f, err
		}
		f.needs.Libraries = slices.Concat(f.needs.Libraries, libraries)
	}
	return f, nil
}

// query scans the only row of a query, in a session of its own.
func (s sourceServer) query(ctx context.Context, database, query string, args []any, into ...any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c, err := pgx.ParseConfig("sslmode=disable")
	if err != nil {
		return err
	}
	c.Host = s.address
	c.Port = uint16(s.host.Port)
	c.Database = database
	c.TLSConfig = s.tls
	c.Fallbacks = nil
	c.User, c.Password = profile.Superuser, s.host.Password("superuser")
	if s.host.Adopted != "" { // the superuser's password is the operator's
		c.User, c.Password = hostfile.AdoptedReplicationRole, s.host.Password("replication")
	}
	conn, err := postgres.Connect(ctx, c)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // it has only read
	if err := conn.QueryRow(ctx, query, args...).Scan(into...); err != nil {
		return fmt.Errorf("could not inspect the database %s: %w", database, err)
	}
	return nil
}
