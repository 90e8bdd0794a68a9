package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
)

// Names of the generated files.
const (
	iniFile   = "pgbouncer.ini"
	usersFile = "users.txt"
)

// Settings that PgBouncer supports from modernVersion. Older versions do not start with them.
const (
	modernVersion = 121
	// preparedSetting enables protocol-level prepared statements in transaction mode.
	preparedSetting = "max_prepared_statements"
	// authDatabaseSetting names the database for all password lookups. Without it, each one runs in the client's.
	authDatabaseSetting = "auth_dbname"
	authDatabase        = "postgres"
)

// Config describes the PgBouncer that a Supervisor runs.
type Config struct {
	// Program is the path of PgBouncer, and Dir the directory for the generated files.
	Program, Dir string
	// Version is the output of `pgbouncer --version`, or "" if it is unknown.
	Version string
	// Server is the route to the primary. Listen serves clients and the console, and MetricsListen, if set, the metrics
	// and health checks. All three are host:port.
	Server, Listen, MetricsListen string
	PoolMode                      string
	// Replicas means that Server leads to the standbys instead.
	Replicas bool
	// MaxClients is the default of max_client_conn. MaxServers is the number of connections that all pools share.
	MaxClients, MaxServers int
	// Settings holds further settings of the [pgbouncer] section, as name=value.
	Settings []string
	// Password is that of the role and console user config.DefaultPoolerUser.
	Password string
	// PasswordFile, if set, is watched for the next password.
	PasswordFile string
	// CertFile and KeyFile are presented to clients, and CAFile verifies the server. Without them, TLS is off.
	CertFile, KeyFile, CAFile string
	// ShutdownTimeout is how long clients are still served after a request to stop.
	ShutdownTimeout time.Duration
	// TooFewToCommit, if set, reports whether no commit is possible until a member returns. It fails if no agent
	// responds.
	TooFewToCommit func(context.Context) (bool, error)
}

// defaultSettings returns the settings that differ from PgBouncer's defaults and may be overridden.
func (c Config) defaultSettings() map[string]string {
	s := map[string]string{
		"auth_type": "scram-sha-256", "max_client_conn": strconv.Itoa(c.MaxClients), "listen_backlog": "1024",
		// Four pools can be full, unless that would exceed PgBouncer's default size.
		poolSize: strconv.Itoa(min(max(c.MaxServers/4, 1), 20)), idleTimeout: "60", lifetime: "3600",
		"log_connections": "0", "log_disconnections": "0", "log_stats": "0",
		// After a failed login, PgBouncer rejects the clients of that pool until it has retried.
		// A login that HAProxy holds while there is no primary must therefore not time out earlier than in HAProxy.
		"server_login_retry": "0.1", "server_connect_timeout": "30",
		// In session mode, RECONNECT then closes idle sessions too.
		"server_fast_close": "1", "dns_max_ttl": "1", "dns_nxdomain_ttl": "1",
		"tcp_keepalive": "1", "tcp_keepidle": "30", "tcp_keepintvl": "10", "tcp_keepcnt": "3",
		// A client adds a database to PgBouncer's lists just by naming it, even if its login fails.
		"autodb_idle_timeout": "60",
		markerSetting:         "extra_float_digits", "server_tls_sslmode": "disable",
		resetAlwaysSetting: "1",
	}
	if c.Replicas { // spreads the connections over new standbys
		s[lifetime] = "60"
	}
	if versionNumber(c.Version) >= modernVersion {
		s[preparedSetting], s[authDatabaseSetting] = "200", authDatabase
	}
	if c.CertFile != "" {
		s["client_tls_sslmode"], s["server_tls_sslmode"] = "require", "verify-ca"
		s["client_tls_ca_file"] = c.CAFile // otherwise PgBouncer fails on a host without the system's CAs
	}
	return s
}

// fixedSettings returns the settings that the Supervisor and the agents depend on. Empty ones are not written.
func (c Config) fixedSettings() map[string]string {
	host, port, _ := net.SplitHostPort(c.Listen)
	host = cmp.Or(host, "*")
	return map[string]string{
		"listen_addr": host, "listen_port": port, "unix_socket_dir": c.Dir, "pool_mode": c.PoolMode,
		"auth_file": filepath.Join(c.Dir, usersFile), "auth_user": config.DefaultPoolerUser, "auth_query": authQuery,
		"admin_users":          config.DefaultPoolerUser,
		"client_tls_cert_file": c.CertFile, "client_tls_key_file": c.KeyFile, "server_tls_ca_file": c.CAFile,
		"so_reuseport": "", "pidfile": "", "user": "",
	}
}

var (
	listenAddress = regexp.MustCompile(`^(\[[0-9a-fA-F:.]+\]|[\w.*-]*):[1-9]\d{0,4}$`)
	settingLine   = regexp.MustCompile(`^\s*([a-z_0-9]+)\s*=\s*([^\r\n]*?)\s*$`)
)

// settings validates c and returns the [pgbouncer] section.
func (c Config) settings() (map[string]string, error) {
	switch {
	case !listenAddress.MatchString(c.Server) || strings.HasPrefix(c.Server, ":"):
		return nil, fmt.Errorf("invalid value %q for --server: expected the host:port that leads to the primary",
			c.Server)
	case !listenAddress.MatchString(c.Listen):
		return nil, fmt.Errorf("invalid value %q for --listen: expected host:port, such as 0.0.0.0:6432", c.Listen)
	case !slices.Contains([]string{"transaction", sessionMode, "statement"}, c.PoolMode):
		return nil, fmt.Errorf("invalid value %q for --pool-mode: use transaction, session or statement", c.PoolMode)
	case c.MaxServers < 1:
		return nil, fmt.Errorf("invalid value %d for --max-server-connections: must be at least 1", c.MaxServers)
	case c.Password == "" || strings.ContainsAny(c.Password, "\r\n\x00"):
		return nil, errors.New("the password must be one line that is not empty: use that of the agents' pgha.poolers")
	}
	settings, fixed := c.defaultSettings(), c.fixedSettings()
	for _, text := range c.Settings {
		parts := settingLine.FindStringSubmatch(text)
		if parts == nil {
			return nil, fmt.Errorf("invalid value %q for --set: expected name=value, such as default_pool_size=50",
				text)
		}
		if _, isFixed := fixed[parts[1]]; isFixed {
			return nil, fmt.Errorf("invalid value %q for --set: pgha sets %s itself; see pgha-agent pooler --help",
				text, parts[1])
		}
		if v := versionNumber(c.Version); parts[1] == preparedSetting && v > 0 && v < modernVersion {
			found, _, _ := strings.Cut(c.Version, "\n")
			return nil, fmt.Errorf("invalid value %q for --set: it needs version 1.21 or later, found %s; "+
				"remove it or upgrade PgBouncer", text, found)
		}
		settings[parts[1]] = parts[2]
	}
	if _, given := settings[resetSetting]; !given {
		statements := row(settings).number(preparedSetting)
		settings[resetSetting] = resetQuery(versionNumber(c.Version), statements > 0 && c.PoolMode != sessionMode)
	}
	settings[markerSetting] = strings.Join(append(entries(settings), supervisedEntry), ",")
	maps.DeleteFunc(fixed, func(_, value string) bool { return value == "" })
	maps.Copy(settings, fixed)
	return settings, nil
}

// versionNumber returns 121 for "PgBouncer 1.21.0", and zero for a text in another format.
func versionNumber(text string) int {
	var major, minor int
	if _, err := fmt.Sscanf(text, "PgBouncer %d.%d", &major, &minor); err != nil {
		return 0
	}
	return 100*major + minor
}

// writeFiles writes PgBouncer's configuration and its list of users, which has only the pooler's own role.
func (c Config) writeFiles(settings map[string]string) error {
	host, port, _ := net.SplitHostPort(c.Server)
	var ini strings.Builder
	fmt.Fprintf(&ini, "; Generated by pgha-agent pooler at each start. Use --set to change a setting.\n"+
		"[databases]\n* = host=%s port=%s\n\n[pgbouncer]\n", host, port)
	if c.PasswordFile != "" {
		ini.WriteString(passwordComment(c.PasswordFile))
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(&ini, "%s = %s\n", name, settings[name])
	}
	err := os.MkdirAll(c.Dir, 0o700)
	if err == nil {
		err = errors.Join(os.WriteFile(filepath.Join(c.Dir, iniFile), []byte(ini.String()), 0o600),
			writeUsers(c.Dir, c.Password))
	}
	if err != nil {
		return errhint.With(fmt.Errorf("could not write the configuration: %w", err),
			"--dir must be writable by this user")
	}
	return nil
}

func writeUsers(dir, password string) error {
	users := `"` + config.DefaultPoolerUser + `" "` + strings.ReplaceAll(password, `"`, `""`) + "\"\n"
	// PgBouncer rereads the file when it changes, so it must never be incomplete.
	return fsutil.Replace(filepath.Join(dir, usersFile), []byte(users), (*os.File).Sync)
}
