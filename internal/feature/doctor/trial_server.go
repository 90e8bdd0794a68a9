package doctor

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// trialServer is an empty, temporary server that shows which locales, extensions and settings this installation has.
type trialServer struct {
	installation
	conn       *pgx.Conn
	extensions []string
	stop       func()
}

func startTrialServer(ctx context.Context, c SourceCheck) (*trialServer, error) {
	s := &trialServer{installation: installation{dataDir: filepath.Join(c.TempDir, "data"), libraryPath: "$libdir"}}
	_, err := c.Runner.Run(ctx, proc.Cmd{Name: "initdb", Path: filepath.Join(c.BinDir, "initdb"), Args: []string{
		"--pgdata=" + s.dataDir, "--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync",
	}})
	if err != nil {
		return nil, err
	}
	serverCtx, cancel := context.WithCancel(ctx)
	ready, exited := make(chan struct{}, 1), make(chan error, 1)
	go func() {
		_, err := c.Runner.Run(serverCtx, proc.Cmd{
			Name: "postgres", Path: filepath.Join(c.BinDir, "postgres"),
			Args: []string{
				"-D", s.dataDir, "--listen_addresses=", "--port=5432", "--unix_socket_directories=" + c.TempDir,
				"--fsync=off", "--shared_buffers=8MB",
			},
			OnLine: func(line string) {
				if strings.HasSuffix(strings.TrimSpace(line), "is ready to accept connections") && len(ready) == 0 {
					ready <- struct{}{}
				}
			},
		})
		exited <- err
	}()
	s.stop = func() {
		if s.conn != nil {
			_ = s.conn.Close(ctx) // the server is discarded
		}
		cancel()
		<-exited //nolint:errcheck // it reports the cancellation
	}
	select {
	case <-ready:
	case err := <-exited:
		cancel()
		return nil, errors.Join(errors.New("the server exited"), err)
	}
	if err := s.connect(ctx, c.TempDir); err != nil {
		s.stop()
		return nil, err
	}
	return s, nil
}

func (s *trialServer) connect(ctx context.Context, socketDir string) error {
	cfg, err := postgres.ParseKeywords(map[string]string{
		"host": socketDir, "port": "5432", "user": "postgres", "dbname": "postgres", "channel_binding": "disable",
	})
	if err != nil {
		return err
	}
	cfg.RequireAuth = postgres.AnyAuthMethod // PGREQUIREAUTH is meant for the source
	if s.conn, err = postgres.Connect(ctx, cfg); err != nil {
		return err
	}
	return s.conn.QueryRow(ctx, `SELECT current_setting('server_version_num')::int,
		(SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'), ARRAY(SELECT name::text FROM pg_available_extensions)`).
		Scan(&s.version, &s.libDir, &s.extensions)
}

// accepts returns PostgreSQL's error if it rejects a setting. The server never loads it.
func (s *trialServer) accepts(ctx context.Context, name, value string) error {
	var statement string
	err := s.conn.QueryRow(ctx, "SELECT format('ALTER SYSTEM SET %I = %L', $1::text, $2::text)",
		name, value).Scan(&statement)
	if err == nil {
		_, err = s.conn.Exec(ctx, statement)
	}
	return err
}

func (s *trialServer) hasLocale(ctx context.Context, locale string) bool {
	return s.accepts(ctx, "lc_time", locale) == nil
}

// collationVersion returns the version of a locale of ICU or of the C library, or "" if the locale does not exist.
func (s *trialServer) collationVersion(ctx context.Context, icu bool, locale string) (version string, err error) {
	if !icu {
		if s.hasLocale(ctx, locale) {
			err = s.conn.QueryRow(ctx,
				"SELECT coalesce(max(collversion), '') FROM pg_collation WHERE collprovider = 'c'").Scan(&version)
		}
		return version, err
	}
	var statement string
	err = s.conn.QueryRow(ctx, `SELECT format('DROP COLLATION IF EXISTS public.trial;
		CREATE COLLATION public.trial (provider = icu, locale = %L)', $1::text)`, locale).Scan(&statement)
	if err == nil {
		_, err = s.conn.Exec(ctx, statement)
	}
	if err != nil {
		return "", fmt.Errorf("could not use the ICU locale %s: %w", locale, err)
	}
	err = s.conn.QueryRow(ctx, "SELECT collversion FROM pg_collation WHERE collname = 'trial'").Scan(&version)
	return version, err
}
