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
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// setAdoptedSettings sets the settings of a host of an adopted cluster. s is nil on a host that has no server.
func setAdoptedSettings(h *hostfile.Host, s *server) (err error) {
	settings := h.NewSettings()
	section, _ := settings["postgresql"].(map[string]any)
	delete(section, "parameters")
	if s != nil {
		section["parameters"], h.Parameters = s.parameters(h.Hosts)
	}
	if s != nil && !s.Standby {
		section["pg_hba"] = s.hba(h.Hosts)
		section["pg_ident"] = append([]string{"# The maps of the adopted server"}, s.Ident...)
		kept, _ := stack.ClusterSettings(s.patroni, h.HasBackups())
		config.MergePatch(settings, kept)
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
	own := slices.DeleteFunc(slices.Clone(s.HBA), func(line string) bool {
		return !s.isOn("ssl") && strings.HasPrefix(line, "hostssl") // it never applied, and now would
	})
	if s.behindProxies {
		return own
	}
	lines := []string{"# Clients of a proxy or pooler have the address of its host."}
	for _, host := range hosts {
		lines = append(lines, hostRules(host, s.HBAMethod)...)
	}
	lines = append(lines, "# The rules of the adopted server")
	lines = append(lines, own...)
	return append(lines, "hostssl all +"+clientsRole+" all "+s.HBAMethod)
}

// parameters returns the server's settings for the cluster and for this host, without those that pgha must control.
func (s *server) parameters(hosts []string) (shared, local map[string]string) {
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
	// Each member needs one, and a clone needs two. A standby on one of the hosts already has its own.
	others := slices.DeleteFunc(slices.Clone(s.Standbys), func(address string) bool { return slices.Contains(hosts, address) })
	least := len(s.Slots) + len(others) + len(hosts) + 2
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
