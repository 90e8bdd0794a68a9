package setup

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/config"
)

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
