package stack

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/hostfile"
)

// Pooler is the configuration of a PgBouncer.
type Pooler struct {
	databases []iniEntry
	users     []iniEntry
	settings  map[string]string
	includes  bool
}

// ParsePgBouncer parses pgbouncer.ini.
func ParsePgBouncer(text string) Pooler {
	p := Pooler{settings: map[string]string{}}
	for _, e := range parseINI(text) {
		switch {
		case strings.HasPrefix(e.name, "%"):
			p.includes = true
		case e.section == "databases":
			p.databases = append(p.databases, e)
		case e.section == "users":
			p.users = append(p.users, e)
		default:
			p.settings[e.name] = e.value
		}
	}
	return p
}

// InUse reports whether the file lists a database, or includes a file that may.
func (p Pooler) InUse() bool { return len(p.databases) > 0 || p.includes }

// Port returns the port for clients, or zero if the setting is invalid.
func (p Pooler) Port() int {
	port, _ := strconv.Atoi(cmp.Or(p.settings["listen_port"], strconv.Itoa(hostfile.WritePort)))
	return port
}

// AuthFile returns the path of the list of users, or "".
func (p Pooler) AuthFile() string { return p.settings["auth_file"] }

// Certificate returns the path of the certificate that clients get, or "" without TLS.
func (p Pooler) Certificate() string {
	if cmp.Or(p.settings["client_tls_sslmode"], "disable") == "disable" {
		return ""
	}
	return p.settings["client_tls_cert_file"]
}

// Clients returns the roles in the content of AuthFile, without those that the settings name for other purposes.
func (p Pooler) Clients(authFile string) (roles []string) {
	others := strings.FieldsFunc(p.settings["admin_users"]+","+p.settings["stats_users"]+","+p.settings["auth_user"],
		func(r rune) bool { return r == ',' || r == ' ' })
	for line := range strings.Lines(authFile) {
		if fields := strings.Split(line, `"`); len(fields) > 2 && fields[0] == "" && !slices.Contains(others, fields[1]) {
			roles = append(roles, fields[1])
		}
	}
	return roles
}

var keptPoolerSettings = []string{
	"default_pool_size", "min_pool_size", "reserve_pool_size", "reserve_pool_timeout", "max_client_conn",
	"max_db_connections", "max_user_connections", "query_timeout", "query_wait_timeout", "client_idle_timeout",
	"idle_transaction_timeout", "server_lifetime", "server_idle_timeout", "max_prepared_statements",
	"ignore_startup_parameters", "track_extra_parameters",
}

// Translate returns the pool mode and the settings for pgha's pooler. leadsToPrimary reports whether an address from the
// section [databases] belongs to this cluster's primary. Its host is empty for a Unix socket.
func (p Pooler) Translate(leadsToPrimary func(host string, port int) bool, f *Findings) (string, map[string]string) {
	mode := cmp.Or(p.settings["pool_mode"], "session")
	settings := map[string]string{"default_pool_size": "20", "client_tls_sslmode": "prefer"}
	for _, name := range keptPoolerSettings {
		if value := p.settings[name]; hostfile.IsPoolerSetting(name, value) {
			settings[name] = value
		}
	}
	switch method := cmp.Or(p.settings["auth_type"], "md5"); method {
	case "md5", "plain": // with md5, PgBouncer uses SCRAM for the roles that have such a password
		settings["auth_type"] = "md5"
	case "scram-sha-256":
	default:
		f.Block("give the clients passwords, and set auth_type = scram-sha-256",
			"PgBouncer has auth_type = %s, and pgha's pooler checks PostgreSQL's passwords", method)
	}
	switch tls := p.settings["client_tls_sslmode"]; tls {
	case "require":
		settings["client_tls_sslmode"] = tls
	case "verify-ca", "verify-full":
		f.Block("set client_tls_sslmode = require", "PgBouncer needs client certificates, which pgha's pooler cannot verify")
	}
	if p.includes {
		f.Block("copy the included lines into pgbouncer.ini", "PgBouncer's configuration has an %%include")
	}
	if p.Port() != hostfile.WritePort {
		f.Block("move PgBouncer and its clients to port 6432", "PgBouncer listens on port %d, and pgha's pooler on 6432", p.Port())
	}
	for _, e := range p.databases {
		checkPooledDatabase(e, mode, leadsToPrimary, f)
	}
	for _, e := range p.users {
		checkPoolOptions(e.name, connectionOptions(e.value), mode, f)
	}
	f.Note(Kept, "Port 6432 is a %s pool, with PgBouncer's limits and timeouts.", mode)
	f.Note(Replaced, "On every host, the pool leads to the primary, listens on all addresses and has no Unix socket in "+
		"/run/postgresql. It admits all databases, with PostgreSQL's passwords, but no superuser or replication role.")
	return mode, settings
}

func connectionOptions(text string) map[string]string {
	options := map[string]string{}
	for word := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(word, "=")
		options[name] = strings.Trim(value, "'")
	}
	return options
}

func checkPooledDatabase(e iniEntry, mode string, leadsToPrimary func(string, int) bool, f *Findings) {
	options, name := connectionOptions(e.value), strings.Trim(e.name, `"`)
	port, _ := strconv.Atoi(cmp.Or(options["port"], "5432"))
	host := options["host"]
	if strings.HasPrefix(host, "/") {
		host = ""
	}
	switch {
	case !leadsToPrimary(host, port):
		f.Block("move its clients to another pooler, or to port 6433 after the migration, and remove the entry",
			"PgBouncer's database %q does not lead to this cluster's primary", name)
	case cmp.Or(options["dbname"], name) != name:
		f.Block("let its clients use the database's own name, and remove the entry",
			"PgBouncer's database %q is an alias of %q, which pgha's pooler lacks", name, options["dbname"])
	}
	for _, option := range []string{"user", "connect_query", "client_encoding", "datestyle", "timezone"} {
		if options[option] != "" {
			f.Block("let the clients or their roles set that, and remove the option",
				"PgBouncer's database %q has the option %s, which pgha's pooler lacks", name, option)
		}
	}
	checkPoolOptions(name, options, mode, f)
}

func checkPoolOptions(name string, options map[string]string, mode string, f *Findings) {
	if own := cmp.Or(options["pool_mode"], mode); own != mode {
		f.Block("use one pool_mode, or move those clients to port 5000",
			"PgBouncer's entry %q has pool_mode = %s, and pgha's pooler has one mode for all", name, own)
	}
	if options["pool_size"]+options["max_db_connections"]+options["max_user_connections"] != "" {
		f.Note(Dropped, "The limits of PgBouncer's entry %q.", name)
	}
}
