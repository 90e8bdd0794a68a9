package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
)

// server is a running server that pgha does not manage yet.
type server struct {
	postmaster
	*postgres.Running
	serverFacts
	unit    string         // the systemd unit that runs it, or ""
	patroni map[string]any // Patroni's dynamic configuration, or nil
	// behindProxies is set if the hosts already run proxies, so that pg_hba was written for their clients.
	behindProxies bool
}

// serverFacts is the result of factsQuery.
type serverFacts struct {
	SystemID, SyncNames string
	Standby             bool
	Databases           []string
	Errors              []string // in the configuration files
	Slots               []string
	Standbys            []string // their addresses
	// Clients lists the sessions over TCP that clientsRole would not admit.
	Clients []struct{ Role, Address string }
	Needs   hostfile.Needs
	// Privileged lists the roles that pgha's pooler does not admit.
	Privileged []string
	// ProxyClients lists the members of clientsRole.
	ProxyClients []string
	// Generated lists the settings that come from the main configuration file itself, which a manager writes.
	Generated []string
	RuleFiles []string // hba_file and ident_file
}

const factsQuery = `SELECT json_build_object(
 'SystemID', (SELECT system_identifier::text FROM pg_control_system()), 'Standby', pg_is_in_recovery(),
 'SyncNames', current_setting('synchronous_standby_names'),
 'Databases', ARRAY(SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2),
 'Errors', ARRAY(
   SELECT format('%s, line %s: %s', sourcefile, sourceline, error) FROM pg_file_settings f WHERE error IS NOT NULL
     AND error NOT LIKE '%cannot be changed without restarting the server' -- it was removed from the files
     AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.context = 'postmaster')
   UNION ALL SELECT format('pg_hba.conf, line %s: %s', line_number, error) FROM pg_hba_file_rules
     WHERE type IS NULL),
 'Slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1),
 'Standbys', ARRAY(SELECT DISTINCT host(client_addr) FROM pg_stat_replication WHERE client_addr IS NOT NULL),
 'Clients', ARRAY(SELECT json_build_object('Role', usename, 'Address', host(client_addr)) FROM pg_stat_activity
   WHERE client_addr IS NOT NULL AND datid IS NOT NULL AND NOT EXISTS (SELECT FROM pg_auth_members
     WHERE member = usesysid AND roleid = to_regrole('` + clientsRole + `'))),
 'RuleFiles', ARRAY[current_setting('hba_file'), current_setting('ident_file')],
 'ProxyClients', ARRAY(SELECT pg_get_userbyid(member) FROM pg_auth_members
   WHERE roleid = to_regrole('` + clientsRole + `')),
 'Privileged', ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper OR rolreplication),
 'Generated', ARRAY(SELECT lower(name) FROM pg_file_settings WHERE name IS NOT NULL GROUP BY 1
   HAVING bool_and(sourcefile = current_setting('config_file'))),
 'Needs', json_build_object(
   'locales', ARRAY(SELECT DISTINCT unnest(ARRAY[datcollate, datctype]::text[]) FROM pg_database),
   'tablespaces', ARRAY(SELECT d FROM pg_tablespace, pg_tablespace_location(oid) d WHERE d LIKE '/%')))`

// librariesQuery lists the libraries of the functions that extensions and users have created in one database.
const librariesQuery = `SELECT to_json(ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> ''))`

const patroniDynamicFile = "patroni.dynamic.json"

// inspectServer reads what an adoption depends on. It changes nothing.
func inspectServer(ctx context.Context, m postmaster) (*server, error) {
	s := &server{postmaster: m, unit: unitOf(ctx, m.pid)}
	out, err := m.psql(ctx, "postgres", postgres.RunningQuery)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not inspect the server: %w", err),
			"the superuser postgres must be able to log in to the database postgres over the Unix socket\n"+
				`add "local all postgres peer" at the top of pg_hba.conf, and reload the server`)
	}
	if s.Running, err = postgres.ParseRunning(out); err != nil {
		return nil, err
	}
	if err := m.queryJSON(ctx, "postgres", factsQuery, &s.serverFacts); err != nil {
		return nil, err
	}
	libraries := strings.FieldsFunc(s.Settings["shared_preload_libraries"]+","+s.Settings["session_preload_libraries"]+
		","+s.Settings["archive_library"], func(r rune) bool { return strings.ContainsRune(`, "`, r) })
	for _, database := range s.Databases {
		var more []string
		if err := m.queryJSON(ctx, database, librariesQuery, &more); err != nil {
			return nil, err
		}
		libraries = append(libraries, more...)
	}
	for _, library := range libraries {
		s.Needs.Libraries = append(s.Needs.Libraries, strings.TrimPrefix(library, "$libdir/"))
	}
	slices.Sort(s.Needs.Libraries)
	s.Needs.Libraries = slices.Compact(s.Needs.Libraries)
	text, err := hostdir.ReadPostgresFile(filepath.Join(s.DataDir, patroniDynamicFile))
	if err == nil {
		err = json.Unmarshal(text, &s.patroni)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, errhint.With(fmt.Errorf("could not load %s: %w", patroniDynamicFile, err),
			"remove it from the data directory")
	}
	return s, nil
}

func (s *server) listensEverywhere() bool {
	return slices.ContainsFunc(splitHosts(s.ListenAddresses), func(a string) bool { return a == "*" || a == "0.0.0.0" })
}

func (s *server) listensOnlyLocally() bool {
	return !slices.ContainsFunc(splitHosts(s.ListenAddresses), func(a string) bool {
		ip, _ := netip.ParseAddr(a)
		return a != "localhost" && !ip.IsLoopback()
	})
}

func (s *server) isOn(name string) bool {
	on, _ := pgoptions.ParseBool(s.Settings[name]) // these settings are off by default
	return on || s.Settings[name] == "always"
}

// archiver returns the name of the setting with which the server archives WAL, or "".
func (s *server) archiver() string {
	for _, name := range []string{"archive_command", "archive_library"} {
		if s.isOn("archive_mode") && s.Settings[name] != "" {
			return name
		}
	}
	return ""
}

// ownCertificate returns the server's certificate file, or "" if it has none or Debian's placeholder.
func (s *server) ownCertificate() string {
	file := cmp.Or(s.Settings["ssl_cert_file"], "server.crt")
	if !s.isOn("ssl") || strings.HasSuffix(file, "/ssl-cert-snakeoil.pem") {
		return ""
	}
	return file
}

// isDebianConfig reports whether dir is the configuration directory of a cluster of postgresql-common.
func isDebianConfig(dir string) bool {
	ok, _ := filepath.Match("/etc/postgresql/*/*", dir) // fails only for a malformed pattern
	return ok
}
