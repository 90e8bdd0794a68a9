package postgres

import (
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// Overridden describes where the effective parameters differ from the configuration.
type Overridden struct {
	// Global holds the server-wide overrides and errors, and Names the parameters that are overridden.
	Global []problem.Problem
	Names  []string
	// Unloadable holds the errors that make PostgreSQL ignore every reload, such as a syntax error.
	Unloadable []problem.Problem
	// Scoped holds the overrides for single databases and roles, by parameter. They may be intentional.
	Scoped map[string][]problem.Problem
}

func (o *Overridden) add(name string, p problem.Problem) {
	o.Global, o.Names = append(o.Global, p), append(o.Names, name)
}

// AlteredParameters returns the values of ALTER SYSTEM by name. It returns none if their file is missing or invalid.
func (cf *ConfigFiles) AlteredParameters() map[string]string {
	text, _ := os.ReadFile(cf.Data.Path(autoConf))
	settings, _ := conf.ParseFile(string(text))
	return conf.SettingsMap(settings)
}

// settingsQuery reads all sources of parameter values. pg_settings alone is not enough, because pgha's session
// overrides some of them.
const settingsQuery = `SELECT json_build_object(
 'lines', (SELECT json_agg(json_build_object('file', f.sourcefile, 'line', f.sourceline, 'name', lower(f.name), 'value', f.setting, 'error', f.error)
   ORDER BY f.seqno) FROM pg_catalog.pg_file_settings f),
 'settings', (SELECT json_object_agg(lower(g.name), json_build_object('value', g.setting, 'unit', g.unit, 'type', g.vartype, 'source', g.source,
   'pending', g.pending_restart)) FROM pg_catalog.pg_settings g)
)`

type settingsResult struct {
	major int
	tuned map[string]string // see ConfigFiles.tuned

	Lines        []settingLine               `json:"lines"`
	Settings     map[string]effectiveSetting `json:"settings"`
	RoleSettings []roleSetting               `json:"-"`
}

// settingLine is a line of a configuration file.
type settingLine struct {
	File  string `json:"file"`
	Line  int    `json:"line"`
	Name  string `json:"name"`
	Value string `json:"value"`
	Error string `json:"error"`
}

func (l settingLine) String() string { return fmt.Sprintf("%s, line %d", l.File, l.Line) }

func (l settingLine) rejected() problem.Problem {
	return problem.New(problem.ParameterRejected, "%s: %s", l, strings.TrimPrefix(l.Name+": "+l.Error, ": ")).
		WithRemedy("correct or delete this line; then, " + problem.InPsql + "SELECT pg_reload_conf();")
}

// effectiveSetting is a row of pg_settings.
type effectiveSetting struct {
	Value   string `json:"value"`
	Unit    string `json:"unit"`
	Type    string `json:"type"`
	Source  string `json:"source"`
	Pending bool   `json:"pending"`
}

// Overridden compares the generated configuration with all other sources of parameter values.
func (c *Checks) Overridden(ctx context.Context) (Overridden, error) {
	var a settingsResult
	if err := c.status.queryRow(ctx, settingsQuery, &a); err != nil {
		return Overridden{}, fmt.Errorf("could not read the effective parameters: %w", err)
	}
	a.RoleSettings, a.major = c.status.readUserSettings(ctx).roles, c.major()
	c.config.mu.Lock()
	given := slices.Collect(maps.Keys(c.config.cmdline))
	a.tuned = c.config.tuned
	c.config.mu.Unlock()
	return a.compare(func(file string) bool { return sameFile(file, c.mainFile()) }, given), nil
}

// compare finds the overrides. isGenerated identifies pgha's file, and given lists the parameters that pgha passes on
// the command line.
func (a settingsResult) compare(isGenerated func(file string) bool, given []string) Overridden {
	out := Overridden{Scoped: map[string][]problem.Problem{}}
	configured := map[string]settingLine{}
	others := map[string]settingLine{}
	altered := map[string]settingLine{}
	generated := map[string]bool{}
	for _, l := range a.Lines {
		mine, known := generated[l.File]
		if !known {
			mine = isGenerated(l.File)
			generated[l.File] = mine
		}
		switch {
		case l.Error != "" && strings.Contains(l.Name+l.Error, "recovery_target"):
			// A server that was promoted at a recovery target keeps these settings, without effect, until it restarts.
		case l.File == "" && strings.HasSuffix(l.Error, "cannot be changed without restarting the server"):
			// The parameter was removed from the files, and pg_settings reports the pending restart. Only the text, which is
			// never translated, distinguishes this row from that of a main file that cannot be read.
		case l.Error != "" && (l.Name == "" || strings.HasPrefix(l.Error, "unrecognized")):
			out.Unloadable = append(out.Unloadable, l.rejected().WithEffect("PostgreSQL ignores all configuration changes"))
		case l.Error != "" && !a.Settings[l.Name].Pending:
			out.Global = append(out.Global, l.rejected())
		case mine:
			configured[l.Name] = l
		case strings.HasSuffix(l.File, "/postgresql.auto.conf"): // read last, so it takes precedence
			altered[l.Name] = l
		default:
			others[l.Name] = l
		}
	}
	for _, name := range slices.Sorted(maps.Keys(configured)) {
		want, held := configured[name], a.Settings[name]
		same := func(value string) bool { return conf.SameValue(want.Value, value, held.Type, held.Unit) }
		if _, tuned := a.tuned[name]; tuned || defaultSettings(true)[name] == want.Value {
			continue // pgha's defaults may be overridden
		}
		alter, isAltered := altered[name]
		show := func(value string) string { return publicValue(name, value) }
		switch {
		case isAltered && !same(alter.Value) && slices.Contains(given, name):
			out.add(name, problem.New(problem.SettingOverridden,
				"%s: the value %q from ALTER SYSTEM has no effect: pgha passes the cluster-wide value %q on the command line",
				name, show(alter.Value), show(want.Value)).
				WithRemedy("ALTER SYSTEM RESET %s; to change the value, run pghactl edit-config -p %[1]s=…", name))
		case isAltered && !same(alter.Value):
			out.add(name, problem.New(problem.SettingOverridden,
				"%s: the configured value %q is overridden by %q from ALTER SYSTEM (%s)",
				name, show(want.Value), show(alter.Value), alter).
				WithRemedy("ALTER SYSTEM RESET %s; SELECT pg_reload_conf()", name))
		case held.Source == "command line" && !slices.Contains(given, name) && !same(held.Value):
			out.add(name, problem.New(problem.SettingOverridden,
				"%s: the configured value %q is overridden by %q on the command line of a server started outside pgha",
				name, show(want.Value), show(held.Value+held.Unit)).WithRemedy("pghactl restart"))
		case exceeds(others[name].Value, want.Value) && isSharedDefault(name, want.Value, a.major):
			out.add(name, problem.New(problem.SettingOverridden,
				"%s: %s sets %q, but the cluster-wide default %q is in effect",
				name, others[name], others[name].Value, want.Value).
				WithRemedy("run pghactl edit-config -p %s=%s and restart", name, others[name].Value))
		}
		a.findScoped(&out, want, same)
	}
	return out
}

// publicValue returns a parameter's value for a problem, which needs no login. Even a command's program is private.
func publicValue(name, value string) string {
	if strings.HasSuffix(name, "_command") {
		return redact.Hidden
	}
	return redact.Parameter(name, value)
}

// findScoped finds the databases and roles that override a parameter.
func (a settingsResult) findScoped(out *Overridden, want settingLine, same func(string) bool) {
	for _, o := range a.RoleSettings {
		for _, set := range o.Set {
			name, value, _ := strings.Cut(set, "=")
			if !strings.EqualFold(name, want.Name) || same(value) {
				continue
			}
			of := "ROLE ALL"
			switch {
			case o.Role != "":
				of = "ROLE " + pgx.Identifier{o.Role}.Sanitize()
			case o.Database != "":
				of = "DATABASE " + pgx.Identifier{o.Database}.Sanitize()
			}
			if o.Role != "" && o.Database != "" {
				of += " IN DATABASE " + pgx.Identifier{o.Database}.Sanitize()
			}
			p := problem.New(problem.SettingOverridden,
				"%s: the configured value %q is overridden by %q from ALTER %s",
				want.Name, publicValue(want.Name, want.Value), publicValue(want.Name, value), of).
				WithRemedy("ALTER %s RESET %s", of, want.Name)
			if of == "ROLE ALL" {
				out.add(want.Name, p)
				continue
			}
			out.Scoped[want.Name] = append(out.Scoped[want.Name], p)
		}
	}
}

// isSharedDefault reports whether value is merely the default of a cluster-wide parameter.
func isSharedDefault(name, value string, major int) bool {
	return slices.ContainsFunc(pgoptions.SharedSettings(),
		func(c pgoptions.Shared) bool { return c.Name == name && c.DefaultFor(major) == value })
}

// exceeds reports whether a server that was set up for the value given would be limited by the value have.
func exceeds(given, have string) bool {
	var a, b float64
	if _, err := fmt.Sscan(given, &a); err == nil {
		_, err := fmt.Sscan(have, &b)
		return err == nil && a > b
	}
	return strings.EqualFold(given, "logical") && have == "replica" ||
		conf.SameValue(given, "on", "bool", "") && have == "off"
}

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
