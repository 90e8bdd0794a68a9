package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Running describes a server that runs without an agent, for generating a configuration file.
type Running struct {
	Superuser, Password                           string
	DataDir, ConfigDir, BinDir, ListenAddresses   string
	Port, ClusterName, ReplicationRole, HBAMethod string
	// Settings are the parameters in its files and on its command line, except those that an agent sets for each member.
	Settings   map[string]string
	HBA, Ident []string
}

// RunningQuery returns the input of ParseRunning. It picks as the replication role one that has REPLICATION but is not
// a superuser. It reads pg_file_settings, because pg_settings lacks custom parameters and shows the session's
// overrides.
const RunningQuery = `SELECT json_build_object(
 'Superuser', current_user, 'DataDir', current_setting('data_directory'),
 'ConfigDir', regexp_replace(current_setting('config_file'), '/[^/]*$', ''),
 'BinDir', (SELECT setting FROM pg_config WHERE name = 'BINDIR'),
 'ListenAddresses', current_setting('listen_addresses'), 'Port', current_setting('port'),
 'ClusterName', current_setting('cluster_name'),
 'ReplicationRole', (SELECT min(rolname) FROM pg_roles WHERE rolreplication AND rolcanlogin AND NOT rolsuper),
 'HBAMethod', CASE WHEN current_setting('password_encryption') = 'md5'
   OR EXISTS (SELECT FROM pg_authid WHERE rolpassword LIKE 'md5%') THEN 'md5' ELSE 'scram-sha-256' END,
 'Settings', (SELECT coalesce(json_object_agg(lower(name), setting ORDER BY seqno), '{}') FROM (
   SELECT name, setting, seqno FROM pg_file_settings
    WHERE name IS NOT NULL AND sourcefile NOT LIKE '%/` + ModuleConf + `' UNION ALL
   SELECT name, current_setting(name), NULL FROM pg_settings WHERE source = 'command line') s),
 'HBA', ARRAY[pg_read_file(current_setting('hba_file'))], 'Ident', ARRAY[pg_read_file(current_setting('ident_file'))])`

// ParseRunning parses the result of RunningQuery.
func ParseRunning(result []byte) (*Running, error) {
	var r Running
	if err := json.Unmarshal(result, &r); err != nil {
		return nil, fmt.Errorf("could not parse the server's configuration: %w", err)
	}
	r.HBA, r.Ident = ruleLines(strings.Join(r.HBA, "\n")), ruleLines(strings.Join(r.Ident, "\n"))
	maps.DeleteFunc(r.Settings, func(name, _ string) bool {
		return isRecoverySetting(name) || slices.Contains([]string{
			"listen_addresses", "port", "cluster_name", "hot_standby", SyncNamesSetting, StandbySlotsSetting,
			"data_directory", "config_file", "hba_file", "ident_file", "external_pid_file",
		}, name)
	})
	return &r, nil
}

// SplitSettings returns the settings that apply to all members, and the paths, which can differ between hosts.
func (r *Running) SplitSettings() (shared, local map[string]string) {
	shared, local = map[string]string{}, map[string]string{}
	for name, value := range r.Settings {
		isPath := strings.HasSuffix(name, "file") || strings.Contains(name, "_dir")
		if isPath && strings.HasPrefix(value, "/") && !strings.Contains(name, ".") {
			local[name] = value
		} else {
			shared[name] = value
		}
	}
	return shared, local
}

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
	var result []byte
	if err := conn.QueryRow(ctx, RunningQuery).Scan(&result); err != nil {
		return nil, fmt.Errorf("could not read the server's configuration (a superuser connection is required): %w",
			err)
	}
	r, err := ParseRunning(result)
	if err == nil {
		r.Password = cfg.Password
	}
	return r, err
}

// ruleLines returns the lines of pg_hba.conf or pg_ident.conf without comments and blank lines.
func ruleLines(text string) (lines []string) {
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
		line = strings.TrimSpace(line)
		if !strings.Contains(line, `"`) { // spaces between quotes are significant
			line = strings.Join(strings.Fields(line), " ")
		}
		if line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines
}
