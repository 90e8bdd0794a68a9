package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Running describes a server that runs without an agent, for generating a configuration file.
type Running struct {
	Superuser, Password                           string
	DataDir, ConfigDir, BinDir, ListenAddresses   string
	Port, ClusterName, ReplicationRole, HBAMethod string
	// Settings are the parameters in its files that differ from the built-in defaults.
	Settings   map[string]string
	HBA, Ident []string
}

// runningQuery picks as the replication role one that has REPLICATION but is not a superuser.
const runningQuery = `
SELECT current_user, current_setting('data_directory'), regexp_replace(current_setting('config_file'), '/[^/]*$', ''),
       (SELECT setting FROM pg_config WHERE name = 'BINDIR'), current_setting('listen_addresses'), current_setting('port'), current_setting('cluster_name'),
       coalesce((SELECT min(rolname) FROM pg_roles WHERE rolreplication AND rolcanlogin AND NOT rolsuper), ''),
       CASE current_setting('password_encryption') WHEN 'md5' THEN 'md5' ELSE 'scram-sha-256' END,
       (SELECT coalesce(json_object_agg(name, current_setting(name)), '{}') FROM pg_settings
         WHERE source = 'configuration file' AND setting IS DISTINCT FROM boot_val AND context <> 'internal'),
       pg_read_file(current_setting('hba_file')), pg_read_file(current_setting('ident_file'))`

// FindRunning queries a running server for its configuration. An empty dsn uses the libpq environment variables, such
// as PGHOST, and defaults to the local socket.
func FindRunning(ctx context.Context, dsn string) (*Running, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		// the driver's error may contain the password
		return nil, errors.New("invalid --dsn: expected host=… port=… user=…, or postgres://user@host:port/database")
	}
	cfg.RuntimeParams["role"] = "none" // the owner of the database can set a default
	conn, err := Connect(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("%w\nrun this command as the user postgres, or specify a superuser connection with "+
			"--dsn 'host=… user=…'", err)
	}
	defer func() { _ = conn.Close(ctx) }()
	r := &Running{Password: cfg.Password}
	var hba, ident string
	if err := conn.QueryRow(ctx, runningQuery).Scan(&r.Superuser, &r.DataDir, &r.ConfigDir, &r.BinDir,
		&r.ListenAddresses, &r.Port, &r.ClusterName,
		&r.ReplicationRole, &r.HBAMethod, &r.Settings, &hba, &ident); err != nil {
		return nil, fmt.Errorf("could not read the server's configuration (a superuser connection is required): %w",
			err)
	}
	r.HBA, r.Ident = ruleLines(hba), ruleLines(ident)
	return r, nil
}

// ruleLines returns the lines of pg_hba.conf or pg_ident.conf without comments and blank lines.
func ruleLines(text string) (lines []string) {
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
		if line = strings.Join(strings.Fields(line), " "); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines
}
