package setup

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/hostfile"
)

// setAdoptedSettings sets the settings of a host of an adopted cluster. s is nil on a host that has no server.
func setAdoptedSettings(h *hostfile.Host, s *server) (err error) {
	settings := h.NewSettings()
	section, _ := settings["postgresql"].(map[string]any)
	delete(section, "parameters")
	if s != nil {
		section["parameters"], h.Parameters = s.parameters(len(h.Hosts))
	}
	if s != nil && !s.Standby {
		section["pg_hba"] = s.hba(h.Hosts)
		section["pg_ident"] = append([]string{"# The maps of the adopted server"}, s.Ident...)
		kept, _ := s.patroniSettings()
		maps.Copy(settings, kept)
	}
	h.Settings, err = json.Marshal(settings)
	return err
}

// hostRules returns the lines of pg_hba for connections from a member's address. Anybody who reaches that member's proxy
// has its address, so the server's own rules, which were written for certain clients, must not apply.
func hostRules(address, method string) []string {
	ip, _ := netip.ParseAddr(address) // checkAdoptedAddresses requires IP addresses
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
