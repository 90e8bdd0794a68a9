package stack

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Section returns the mapping at a path of keys in a configuration, or nil.
func Section(doc map[string]any, keys ...string) map[string]any {
	for _, key := range keys {
		doc, _ = doc[key].(map[string]any)
	}
	return doc
}

// Text returns a value of a configuration if it is a string, and otherwise "".
func Text(section map[string]any, key string) string {
	text, _ := section[key].(string)
	return text
}

var (
	// keptServerKeys are the keys of the section postgresql that mean the same to pgha, in a file and in the store.
	keptServerKeys = []string{
		"callbacks", "pre_promote", "before_stop", "recovery_conf", "basebackup", "pg_ctl_timeout", "bin_name",
		"remove_data_directory_on_rewind_failure", "remove_data_directory_on_diverged_timelines",
	}
	// replacedServerKeys are those that init sets, or takes from the running server.
	replacedServerKeys = []string{
		"listen", "connect_address", "data_dir", "config_dir", "bin_dir", "pgpass", "authentication", "parameters", "pg_hba",
		"pg_ident", "use_slots", "use_pg_rewind", "use_unix_socket", "use_unix_socket_repl", "create_replica_method",
		"create_replica_methods", "custom_conf",
	}
	keptClusterKeys = []string{
		"slots", "ignore_slots", "member_slots_ttl", "maximum_lag_on_failover", "maximum_lag_on_syncnode", "check_timeline",
		"max_timelines_history", "primary_start_timeout", "primary_stop_timeout", "synchronous_node_count", "pgha",
	}
)

// serverSection returns the part of a section postgresql that carries over, and the names of the keys that are dropped.
// With ownBackups, pgha restores WAL and clones members itself.
func serverSection(section map[string]any, ownBackups bool) (kept map[string]any, dropped []string) {
	kept = map[string]any{}
	listed, _ := section["create_replica_methods"].([]any)
	if listed == nil {
		listed, _ = section["create_replica_method"].([]any)
	}
	var methods []string
	for _, item := range listed {
		name, _ := item.(string)
		command := Text(Section(section, name), "command")
		// Debian's script comes with the package patroni, and registers the server with Debian's tools.
		if command != "" && name != "pg_clonecluster" && (!ownBackups || !strings.Contains(command, "pgbackrest")) {
			methods = append(methods, name)
		}
	}
	for key, value := range section {
		switch {
		case slices.Contains(keptServerKeys, key) || slices.Contains(methods, key):
			kept[key] = value
		case !slices.Contains(replacedServerKeys, key) && !slices.Contains(listed, any(key)):
			dropped = append(dropped, "postgresql."+key)
		}
	}
	if len(methods) > 0 {
		kept["create_replica_methods"] = append(methods, "basebackup")
	}
	recovery := maps.Clone(Section(section, "recovery_conf"))
	if ownBackups {
		delete(recovery, "restore_command")
	}
	kept["recovery_conf"] = recovery
	if len(recovery) == 0 {
		delete(kept, "recovery_conf")
	}
	return kept, dropped
}

// ClusterSettings returns those of the dynamic settings that carry over, and the names of the others. Timeouts, the
// replication mode and a pause do not, and the parameters and rules are taken from the server.
func ClusterSettings(dynamic map[string]any, ownBackups bool) (kept map[string]any, dropped []string) {
	kept = map[string]any{}
	for key, value := range dynamic {
		switch {
		case slices.Contains(keptClusterKeys, key):
			kept[key] = value
		case key != "pause" && key != "postgresql":
			dropped = append(dropped, key)
		}
	}
	server, others := serverSection(Section(dynamic, "postgresql"), ownBackups)
	if len(server) > 0 {
		kept["postgresql"] = server
	}
	return kept, slices.Sorted(slices.Values(append(dropped, others...)))
}

var (
	// replacedMemberKeys are the sections of a member's file that init sets, or that only a new cluster needs.
	replacedMemberKeys = []string{
		"scope", "namespace", "name", "restapi", "ctl", "bootstrap", "postgresql", "etcd", "etcd3", "consul", "raft",
		"zookeeper", "exhibitor", "pgha",
	}
	replacedOwnKeys = []string{"tls", "etcd", "member_hba", "state_dir", "bootstrap_members", "installation", "poolers", "backup_worker"}
)

// MemberSettings returns the part of a member's file that carries over into pgha.local.yml, and adds it to f.
func MemberSettings(file map[string]any, ownBackups bool, f *Findings) map[string]any {
	kept := map[string]any{}
	server, dropped := serverSection(Section(file, "postgresql"), ownBackups)
	own := maps.Clone(Section(file, "pgha"))
	maps.DeleteFunc(own, func(key string, _ any) bool { return slices.Contains(replacedOwnKeys, key) })
	var names []string
	for prefix, section := range map[string]map[string]any{"postgresql": server, "pgha": own} {
		for key := range section {
			kept[prefix] = section
			names = append(names, prefix+"."+key)
		}
	}
	for key, value := range file {
		switch {
		case value == nil || slices.Contains(replacedMemberKeys, key):
		case key == "tags" || key == "watchdog" || key == "site":
			kept[key] = value
			names = append(names, key)
		default:
			dropped = append(dropped, key)
		}
	}
	if len(names) > 0 {
		f.Note(Kept, "The member's %s, in /etc/pgha/pgha.local.yml.", strings.Join(slices.Sorted(slices.Values(names)), ", "))
	}
	if len(dropped) > 0 {
		f.Note(Dropped, "The member's %s.", strings.Join(slices.Sorted(slices.Values(dropped)), ", "))
	}
	if pgoptions.Truthy(Section(file, "consul")["register_service"]) {
		f.Block("move its clients to a proxy or to the members' addresses, and turn register_service off",
			"Patroni registers a service in Consul, whose DNS names pgha does not update")
	}
	if file["citus"] != nil {
		f.Block("keep this cluster on Patroni", "the cluster uses Citus, which pgha does not support")
	}
	if _, port := splitAddress(cmp.Or(Text(Section(file, "restapi"), "listen"), ":8008")); port != 8008 && port != 0 {
		f.Block("move restapi.listen, restapi.connect_address and the health checks to port 8008",
			"the REST API listens on port %d, and that of a member from init on 8008", port)
	}
	return kept
}
