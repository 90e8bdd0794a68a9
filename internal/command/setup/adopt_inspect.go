package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// postmaster is a running server, as its lock file describes it.
type postmaster struct {
	pid, port, socketDir, binDir string
}

// server is a running server that pgha does not manage yet.
type server struct {
	postmaster
	*postgres.Running
	serverFacts
	unit    string         // the systemd unit that runs it, or ""
	patroni map[string]any // Patroni's dynamic configuration, or nil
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
	Needs   needs
}

const factsQuery = `SELECT json_build_object(
 'SystemID', (SELECT system_identifier::text FROM pg_control_system()), 'Standby', pg_is_in_recovery(),
 'SyncNames', current_setting('synchronous_standby_names'),
 'Databases', ARRAY(SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2),
 'Errors', ARRAY(
   SELECT format('%s, line %s: %s', sourcefile, sourceline, error) FROM pg_file_settings f WHERE error IS NOT NULL
     AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.context = 'postmaster')
   UNION ALL SELECT format('pg_hba.conf, line %s: %s', line_number, error) FROM pg_hba_file_rules
     WHERE type IS NULL),
 'Slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1),
 'Standbys', ARRAY(SELECT DISTINCT host(client_addr) FROM pg_stat_replication WHERE client_addr IS NOT NULL),
 'Clients', ARRAY(SELECT json_build_object('Role', usename, 'Address', host(client_addr)) FROM pg_stat_activity
   WHERE client_addr IS NOT NULL AND datid IS NOT NULL AND NOT EXISTS (SELECT FROM pg_auth_members
     WHERE member = usesysid AND roleid = to_regrole('` + clientsRole + `'))),
 'Needs', json_build_object(
   'locales', ARRAY(SELECT DISTINCT unnest(ARRAY[datcollate, datctype]::text[]) FROM pg_database),
   'tablespaces', ARRAY(SELECT d FROM pg_tablespace, pg_tablespace_location(oid) d WHERE d LIKE '/%')))`

// librariesQuery lists the libraries of the functions that extensions and users have created in one database.
const librariesQuery = `SELECT to_json(ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> ''))`

// findDataDir returns --data-dir, or else the data directory of the only running cluster of postgresql-common.
func findDataDir(ctx context.Context, o Options) (string, error) {
	if o.DataDir != "" {
		return o.DataDir, nil
	}
	listing, _ := run(ctx, "pg_lsclusters", "--no-header") // other distributions lack it
	var dirs []string
	for _, c := range parseClusters(listing, o.Port) {
		if c.running {
			dirs = append(dirs, c.dataDir)
		}
	}
	switch len(dirs) {
	case 0:
		return "", flagError("adopt", "", "found no running PostgreSQL server on this host",
			"start it; if pg_lsclusters does not list it, set --data-dir")
	case 1:
		return dirs[0], nil
	}
	return "", flagError("data-dir", "", "required, because several servers are running: "+strings.Join(dirs, ", "),
		"set it to the one to adopt")
}

// findPostmaster returns the server that runs in dataDir, and false if there is none that belongs to owner.
func findPostmaster(dataDir string, owner *syscall.Credential) (postmaster, bool) {
	lock, _ := readPostgresFile(filepath.Join(dataDir, "postmaster.pid"))
	options, _ := readPostgresFile(filepath.Join(dataDir, "postmaster.opts"))
	lines := strings.Split(string(lock), "\n")
	pid, err := strconv.Atoi(lines[0])
	var process syscall.Stat_t
	if err != nil || len(lines) < 5 || syscall.Stat(fmt.Sprint("/proc/", pid), &process) != nil ||
		process.Uid != owner.Uid {
		return postmaster{}, false
	}
	program, _, _ := strings.Cut(strings.TrimSpace(string(options)), ` "`)
	return postmaster{pid: lines[0], port: lines[3], socketDir: lines[4], binDir: filepath.Dir(program)}, true
}

// psql runs a script as the superuser, with the credentials that the agent will have: none but the system user.
func (m postmaster) psql(ctx context.Context, database, script string) ([]byte, error) {
	target, err := conf.RenderConnInfo(map[string]string{
		"host": m.socketDir, "port": m.port, "dbname": database, "user": "postgres", "passfile": "/nonexistent",
		// The owner of a database can set defaults for its sessions.
		"options": "-c search_path=pg_catalog -c role=none -c synchronous_commit=local -c statement_timeout=0 " +
			"-c default_transaction_read_only=off",
	})
	if err != nil {
		return nil, err
	}
	out, err := runWithInput(ctx, strings.NewReader(script), "runuser", "-u", "postgres", "--",
		filepath.Join(m.binDir, "psql"), "-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", target)
	return []byte(out), err
}

func (m postmaster) queryJSON(ctx context.Context, database, query string, into any) error {
	out, err := m.psql(ctx, database, query)
	if err != nil {
		return fmt.Errorf("could not inspect the database %s: %w", database, err)
	}
	return json.Unmarshal(out, into)
}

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
	text, err := readPostgresFile(filepath.Join(s.DataDir, patroniDynamicFile))
	if err == nil {
		err = json.Unmarshal(text, &s.patroni)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, errhint.With(fmt.Errorf("could not load %s: %w", patroniDynamicFile, err),
			"remove it from the data directory")
	}
	return s, nil
}

const patroniDynamicFile = "patroni.dynamic.json"

// unitOf returns the service whose main process has the given ID, or "". A server that was started by hand or by Patroni
// is in the cgroup of some other service.
func unitOf(ctx context.Context, pid string) string {
	cgroups, _ := os.ReadFile("/proc/" + pid + "/cgroup")
	unit := filepath.Base(strings.TrimSpace(string(cgroups)))
	if main, _ := run(ctx, "systemctl", "show", "--property=MainPID", "--value", "--", unit); main != pid {
		return ""
	}
	return unit
}

// checkNoPatroni fails if a unit of Patroni is running or would start at boot.
func checkNoPatroni(ctx context.Context) error {
	links, _ := filepath.Glob("/etc/systemd/system/*.wants/patroni*.service") // fails only for a malformed pattern
	var units []string
	for _, link := range links {
		if exists(link) && unitIs(ctx, filepath.Base(link), "enabled") {
			units = append(units, filepath.Base(link))
		}
	}
	listing, _ := run(ctx, "systemctl", "list-units", "--plain", "--no-legend", "--state=active,activating",
		"patroni*.service")
	for line := range strings.Lines(listing) {
		units = append(units, strings.Fields(line)[0])
	}
	if slices.Sort(units); len(units) == 0 {
		return nil
	}
	return errhint.With(errors.New("a unit of Patroni is running or starts at boot, and would manage the same server"),
		"run patronictl pause --wait, which leaves PostgreSQL running, and then on every member:\n"+
			"systemctl disable --now %s", strings.Join(slices.Compact(units), " "))
}

// needs lists what a host must have to run a copy of the adopted server. Its JSON form is part of the token.
type needs struct {
	Libraries   []string `json:"libraries,omitempty"`
	Locales     []string `json:"locales,omitempty"`
	Tablespaces []string `json:"tablespaces,omitempty"`
}

// check fails if this host, with the programs in binDir, lacks something.
func (n needs) check(ctx context.Context, binDir string) error {
	for _, name := range n.Libraries {
		dirs := []string{binDir + "/../lib/", binDir + "/../lib/postgresql/", binDir + "/../lib64/pgsql/"}
		if filepath.IsAbs(name) {
			dirs = []string{""}
		}
		if !slices.ContainsFunc(dirs, func(dir string) bool { return exists(dir+name) || exists(dir+name+".so") }) {
			return errhint.With(fmt.Errorf("the adopted server uses the library %s, which this host lacks", name),
				"install the package of that extension, in the same version as on the first host")
		}
	}
	// The C library ignores the case and the punctuation of the encoding.
	normalize := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "")) }
	installed, _ := run(ctx, "locale", "-a")
	for _, name := range n.Locales {
		if !slices.Contains(strings.Fields(normalize(cmp.Or(installed, "C"))), normalize(name)) {
			return errhint.With(fmt.Errorf("a database of the adopted server has the locale %s, which this host lacks",
				name), "generate it, on Debian with: dpkg-reconfigure locales")
		}
	}
	for _, dir := range n.Tablespaces {
		if !postgresCanWrite(ctx, dir) {
			return errhint.With(fmt.Errorf("the adopted server has a tablespace in %s, where postgres cannot write", dir),
				"mount its volume, and run: install -d -o postgres -g postgres -m 700 %q", dir)
		}
	}
	return nil
}
