package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config"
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
     AND error NOT LIKE '%cannot be changed without restarting the server' -- it was removed from the files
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

// The members of an adopted cluster have roles of their own, so that no existing role changes.
const (
	adoptedReplicationRole = "pgha_replicator"
	adoptedRewindRole      = "pgha_rewind"
	// clientsRole is the group of the roles that may log in through the proxy and the pooler.
	clientsRole = "pgha_clients"
)

// checkServer refuses a primary whose clients or backups would break, or that would become accessible to strangers.
func (p *plan) checkServer(s *server) error {
	if len(s.Errors) > 0 {
		return errhint.With(fmt.Errorf("the server's configuration has errors:\n%s", strings.Join(s.Errors, "\n")),
			"correct them, and reload the server")
	}
	if command := s.archiver(); command != "" && p.Backup != "" {
		return flagError("backup", p.Backup, "it would replace the server's own WAL archiving ("+command+")",
			"omit --backup to keep that, or remove the setting and reload the server")
	}
	if file := s.ownCertificate(); file != "" && !p.flags.ReplaceCertificate {
		return errhint.With(fmt.Errorf("the server has its own certificate, %s, which clients may verify", file),
			"to prepare without a restart, add --replace-certificate --no-start\n"+
				"then add %s to the clients' root certificates, and repeat without --no-start", p.caFile())
	}
	for _, c := range s.Clients {
		if slices.Contains(p.Hosts, c.Address) {
			return errhint.With(fmt.Errorf("the role %s is connected from %s, which pg_hba could not tell from a "+
				"client of that host's proxy", c.Role, c.Address),
				"connect it through localhost or the Unix socket; or, if it uses TLS and a password, run:\n"+
					"CREATE ROLE %s; GRANT %[1]s TO %q", clientsRole, c.Role)
		}
	}
	for _, line := range s.Ident {
		if strings.HasPrefix(line, "include") {
			return ruleError(line, "refers to a file that other hosts lack", "copy its lines into pg_ident.conf")
		}
	}
	for _, line := range s.HBA {
		if err := s.checkRule(line); err != nil {
			return err
		}
	}
	return nil
}

func ruleError(line, problem, hint string) error {
	return errhint.With(fmt.Errorf("the rule %q %s", line, problem), "%s, and reload the server", hint)
}

func (s *server) checkRule(line string) error {
	r, ok := config.ParseHBARule(line)
	everybody := !r.Network.IsValid() || r.Network.Bits() == 0
	switch {
	case !ok || strings.Contains(","+r.Databases+","+r.Users, ",@"):
		return ruleError(line, "refers to a file that other hosts lack", "copy its content into pg_hba.conf")
	case r.Method == "cert" || slices.ContainsFunc(r.Options, regexp.MustCompile(`^clientcert=`).MatchString):
		return errhint.With(fmt.Errorf("the rule %q needs the server's own CA for client certificates", line),
			"remove the rule, or configure pgha manually, starting with pgha-agent --generate-config")
	case r.Method != "trust" && r.Method != "ident", r.OnlyThisHost(), s.listensEverywhere():
		return nil
	case everybody || s.listensOnlyLocally():
		return ruleError(line, "needs no password, and pgha would listen on more than "+s.ListenAddresses,
			"restrict its address or change its method")
	}
	return nil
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

// hostRules returns the lines of pg_hba for connections from a member's address. Anybody who reaches that member's proxy
// has its address, so the server's own rules, which were written for certain clients, must not apply.
func hostRules(address, method string) []string {
	ip, _ := netip.ParseAddr(address) // checkAdopted requires IP addresses
	network := netip.PrefixFrom(ip, ip.BitLen()).String()
	return []string{
		"hostssl all +" + clientsRole + " " + network + " " + method,
		"host all,replication all " + network + " reject",
	}
}

// hba returns the cluster's pg_hba: the server's own rules, between those for the proxies.
func (s *server) hba(hosts []string) []string {
	lines := []string{"# Clients of a proxy or pooler have the address of its host."}
	for _, host := range hosts {
		lines = append(lines, hostRules(host, s.HBAMethod)...)
	}
	lines = append(lines, "# The rules of the adopted server")
	for _, line := range s.HBA {
		if s.isOn("ssl") || !strings.HasPrefix(line, "hostssl") { // it never applied, and now would
			lines = append(lines, line)
		}
	}
	return append(lines, "hostssl all +"+clientsRole+" all "+s.HBAMethod)
}

// checkProxyAccess refuses a new member whose proxy would give strangers the access that hba grants to its address.
func checkProxyAccess(hba []string, address string) error {
	ip, _ := netip.ParseAddr(address) // checkAdopted requires IP addresses
	for _, line := range hba {
		r, ok := config.ParseHBARule(line)
		switch {
		case !ok || !r.MayCover(ip) || r.Users == "+"+clientsRole:
		case line == hostRules(address, "")[1]:
			return nil
		case r.Method != "reject":
			return errhint.With(fmt.Errorf("the cluster's rule %q would apply to all clients of this host's proxy", line),
				"add these lines at the top of postgresql.pg_hba with pghactl edit-config:\n%s",
				strings.Join(hostRules(address, "scram-sha-256"), "\n"))
		}
	}
	return nil
}

// parameters returns the server's settings for the cluster and for this host, without those that pgha must control.
func (s *server) parameters(hosts int) (shared, local map[string]string) {
	shared, local = s.SplitSettings()
	for _, name := range []string{
		"ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir", "ssl_passphrase_command",
		"wal_log_hints", "restart_after_crash",
	} {
		delete(shared, name)
		delete(local, name)
	}
	if s.archiver() == "" {
		maps.DeleteFunc(shared, func(name, _ string) bool {
			return name == "archive_mode" || name == "archive_command" || name == "archive_library"
		})
	}
	// Each member needs one, and a clone needs two.
	least := len(s.Slots) + len(s.Standbys) + hosts + 2
	for _, c := range pgoptions.SharedSettings() {
		value, err := c.Value(cmp.Or(shared[c.Name], c.Default))
		if err != nil { // too low for a cluster, such as wal_level = minimal
			delete(shared, c.Name)
		}
		if n, _ := strconv.Atoi(value); n < least && (c.Name == "max_wal_senders" || c.Name == "max_replication_slots") {
			shared[c.Name] = strconv.Itoa(least)
		}
	}
	if value, ok := shared["unix_socket_directories"]; ok || local["unix_socket_directories"] == "" {
		local["unix_socket_directories"] = cmp.Or(value, s.socketDir)
		delete(shared, "unix_socket_directories")
	}
	return shared, local
}

// patroniSettings returns those of Patroni's dynamic settings that carry over, and the names of the others. Timeouts,
// the replication mode and a pause do not, and the parameters and rules are taken from the server.
func (s *server) patroniSettings() (kept map[string]any, dropped []string) {
	kept = map[string]any{}
	for name, value := range s.patroni {
		switch name {
		case "slots", "ignore_slots", "member_slots_ttl", "maximum_lag_on_failover", "maximum_lag_on_syncnode",
			"check_timeline", "max_timelines_history", "primary_start_timeout", "primary_stop_timeout":
			kept[name] = value
		case "postgresql":
			section, _ := value.(map[string]any)
			for key := range section {
				if !slices.Contains([]string{"parameters", "pg_hba", "pg_ident", "use_slots", "use_pg_rewind"}, key) {
					dropped = append(dropped, name+"."+key)
				}
			}
		case "pause":
		default:
			dropped = append(dropped, name)
		}
	}
	slices.Sort(dropped)
	return kept, dropped
}
