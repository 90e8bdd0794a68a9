package postgres

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"
)

// roleSetting is a row of pg_db_role_setting: the result of ALTER ROLE … SET and ALTER DATABASE … SET.
type roleSetting struct {
	Database string   `json:"database"` // empty for all databases
	Role     string   `json:"role"`     // empty for all roles
	Set      []string `json:"set"`      // name=value
}

// roleSettingsQuery skips large rows without reading them, because any role can store up to 1 GB in its own row. The
// size is the compressed one, and lz4, the default from version 19, shrinks up to three times as much as pglz. The rows
// that apply to all roles come first.
const roleSettingsQuery = `SELECT json_agg(json_build_object('database', d.datname, 'role', r.rolname,
  'set', ARRAY(SELECT left(c, 1024) FROM unnest(s.setconfig) c LIMIT 100)))
 FROM (SELECT * FROM pg_db_role_setting
  WHERE pg_column_size(setconfig) <= CASE pg_column_compression(setconfig) WHEN 'lz4' THEN 2700 ELSE 8192 END
  ORDER BY setrole, setdatabase LIMIT 1000) s
 LEFT JOIN pg_database d ON d.oid = s.setdatabase LEFT JOIN pg_roles r ON r.oid = s.setrole
 WHERE NOT pg_is_in_recovery()`

// roleSettingsTimeout limits the connection and the queries together.
const roleSettingsTimeout = 2 * time.Second

// userSettings holds what the owners of databases, roles and subscriptions have set.
type userSettings struct {
	roles         []roleSetting
	subscriptions []Subscription // those that wait for no standby
}

// readUserSettings returns these settings on a primary, or the previous result if they cannot be read. Ordinary users
// control the size of the catalogs, so it uses a separate session: it must neither delay nor break the one that
// observes the server.
func (s *Status) readUserSettings(ctx context.Context) userSettings {
	found, err := s.queryUserSettings(ctx)
	if err != nil {
		s.log.Debug("could not read the settings of databases, roles and subscriptions", zap.Error(err))
		if last := s.userSettings.Load(); last != nil {
			return *last
		}
		return userSettings{}
	}
	lowered := len(found.subscriptions)
	for _, row := range found.roles {
		for _, set := range row.Set {
			if lowersCommit.MatchString(set) {
				lowered++
			}
		}
	}
	s.userSettings.Store(&found)
	s.loweredByUsers.Store(int64(lowered))
	return found
}

func (s *Status) queryUserSettings(ctx context.Context) (found userSettings, err error) {
	ctx, cancel := context.WithTimeout(ctx, roleSettingsTimeout)
	defer cancel()
	timeout := map[string]string{"statement_timeout": strconv.FormatInt(roleSettingsTimeout.Milliseconds(), 10)}
	conn, _, err := s.conns.connectLocal(ctx, s.opt.Database, timeout, nil)
	if err != nil {
		return found, err
	}
	defer closeConn(conn)
	if err := conn.QueryRow(ctx, roleSettingsQuery, pgx.QueryExecModeSimpleProtocol).Scan(&found.roles); err != nil {
		return found, err
	}
	found.subscriptions, err = AsyncSubscriptions(ctx, conn)
	return found, err
}

var (
	lowersCommit  = regexp.MustCompile(`(?i)^synchronous_commit=(local|remote_write|off|no|false|0)$`)
	makesReadOnly = regexp.MustCompile(`(?i)^default_transaction_read_only=(on|true|yes|1)$`)
)

// readOnlyDatabases lists the databases whose transactions are read-only by default, or returns "".
func readOnlyDatabases(settings []roleSetting) string {
	const listed = 10
	var names []string
	for _, row := range settings {
		if row.Database != "" && row.Role == "" && slices.ContainsFunc(row.Set, makesReadOnly.MatchString) {
			names = append(names, row.Database)
		}
	}
	if len(names) > listed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:listed], ", "), len(names)-listed)
	}
	return strings.Join(names, ", ")
}
