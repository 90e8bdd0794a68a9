package config

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Prefixes of environment variables. A PGHA_ variable overrides the PATRONI_ variable of the same name.
const (
	prefixPatroni = "PATRONI_"
	prefixPgha    = "PGHA_"
	// configurationVariable holds the content of a whole configuration file.
	configurationVariable = "CONFIGURATION"
	embeddedPrefix        = "EMBEDDED_ETCD_"
)

// variable maps the name of a variable, without prefix, to a setting.
type variable struct {
	name string
	path string
}

// variables lists every variable that is read with either prefix. Of two names for one setting
// the later one wins.
func variables() []variable {
	list := []variable{
		{"NAME", "name"},
		{"SCOPE", "scope"},
		{"NAMESPACE", "namespace"},
		{"SITE", "site"},
		{"THREAD_POOL_SIZE", "thread_pool_size"},
		{"THREAD_STACK_SIZE", "thread_stack_size"},
		{"LOGLEVEL", "log.level"},
		{"LOGFORMAT", "log.format"},
		{"LOG_DATEFMT", "log.dateformat"},
		{"CITUS_GROUP", "citus.group"},
		{"CITUS_DATABASE", "citus.database"},
	}
	add := func(prefix, section string, names ...string) {
		for _, name := range names {
			list = append(list, variable{prefix + strings.ToUpper(name), section + "." + name})
		}
	}
	add("LOG_", "log", "type", "level", "traceback_level", "format", "dateformat", "static_fields", "max_queue_size",
		"dir", "mode", "file_num", "file_size", "loggers", "deduplicate_heartbeat_logs")
	for _, section := range []string{"etcd", "etcd3"} {
		add(strings.ToUpper(section)+"_", section, "host", "hosts", "url", "proxy", "srv", "srv_suffix", "use_proxies",
			"protocol", "port", "username", "password", "cacert", "cert", "key")
	}
	add("POSTGRESQL_", "postgresql", "listen", "connect_address", "proxy_address", "data_dir", "config_dir", "bin_dir",
		"pgpass")
	list = append(list, variable{"POSTGRESQL_BIN_IS_READY", "postgresql.bin_name.pg_isready"})
	add(
		"POSTGRESQL_BIN_",
		"postgresql.bin_name",
		"pg_ctl",
		"initdb",
		"pg_controldata",
		"pg_basebackup",
		"postgres",
		"pg_isready",
		"pg_rewind",
	)
	for _, user := range []string{"superuser", "replication", "rewind"} {
		add(strings.ToUpper(user)+"_", "postgresql.authentication."+user, "username", "password", "sslmode", "sslcert",
			"sslkey",
			"sslpassword", "sslrootcert", "sslcrl", "sslcrldir", "gssencmode", "channel_binding", "sslnegotiation",
			"require_auth")
	}
	add("RESTAPI_", "restapi", "listen", "connect_address", "certfile", "keyfile", "keyfile_password", "cafile",
		"ciphers",
		"verify_client", "allowlist", "allowlist_include_members", "http_extra_headers", "https_extra_headers",
		"request_queue_size", "server_tokens")
	add("RESTAPI_", "restapi.authentication", "username", "password")
	add("CTL_", "ctl", "insecure", "cacert", "certfile", "keyfile", "keyfile_password")
	add("CTL_", "ctl.authentication", "username", "password")
	return append(list, storeVariables()...)
}

// ownVariables lists the variables that exist only with the prefix PGHA_.
func ownVariables() []variable {
	list := []variable{
		{"STATE_DIR", "pgha.state_dir"},
		{"SAFETY_MARGIN", "pgha.safety_margin"},
		{"NETWORK_FENCE", "pgha.network_fence"},
		{"HEARTBEAT_LOG", "pgha.heartbeat_log"},
		{"UI", "pgha.ui"},
		{"BACKUP_WORKER", "pgha.backup_worker"},
		{"BACKUP_PORT", "pgha.backup_port"},
		{"BOOTSTRAP_STRICT", "bootstrap.dcs.synchronous_mode_strict"},
		{"DECLARED", "pgha.declared"},
		{"DECLARATION", "pgha.declaration"},
		{"CREDENTIALS_ADDRESSES", "pgha.credentials.addresses"},
		{"BACKUP", "pgha.backup"},
		{"TAGS", "tags"},
		{"KUBERNETES_POOLER", "pgha.kubernetes.pooler"},
		{"POSTGRESQL_PG_HBA", "postgresql.pg_hba"},
		{"CLUSTER_SECRET", "pgha.tls.secret"},
		{"CLUSTER_SECRET_FILE", "pgha.tls.secret_file"},
	}
	for _, name := range []string{
		"hosts", "ca_file", "cert_file", "key_file", "member_name", "mode", "etcd", "postgresql",
	} {
		list = append(list, variable{"TLS_" + strings.ToUpper(name), "pgha.tls." + name})
	}
	for _, name := range []string{
		"enabled", "managed_by", "name", "data_dir", "listen_client", "listen_peer", "advertise_client",
		"advertise_peer", "seeds", "remove_unlisted", "heartbeat_interval", "election_timeout",
	} {
		list = append(list, variable{embeddedPrefix + strings.ToUpper(name), "pgha.etcd." + name})
	}
	return list
}

// parseEnviron converts NAME=value strings to a map. An empty value counts as unset.
func parseEnviron(environ []string) map[string]string {
	env := map[string]string{}
	for _, entry := range environ {
		name, value, ok := strings.Cut(entry, "=")
		hasPrefix := strings.HasPrefix(name, prefixPatroni) || strings.HasPrefix(name, prefixPgha)
		if ok && hasPrefix && value != "" {
			env[name] = value
		}
	}
	return env
}

// fromEnvironment builds a tree from variables.
func fromEnvironment(env map[string]string) (*node, []Warning) {
	root := newMap("environment")
	read := map[string]bool{prefixPatroni + configurationVariable: true, prefixPgha + configurationVariable: true}
	apply := func(prefix string, list []variable) {
		for _, v := range list {
			name := prefix + v.name
			read[name] = true
			value, ok := env[name]
			if !ok || isServiceLink(name, value) {
				continue
			}
			keys := strings.Split(v.path, ".")
			last := len(keys) - 1
			n := newText(value, name)
			if _, err := pgoptions.ParseBool(value); err == nil && keys[0] == "bootstrap" {
				n.scalar = boolScalar // bootstrap.dcs has no schema that would convert the text
			}
			root.at(keys[:last], name).set(keys[last], n)
		}
	}
	apply(prefixPatroni, variables())
	apply(prefixPgha, variables())
	apply(prefixPgha, ownVariables())
	apply(prefixPgha, notifyVariables())
	apply(prefixPgha, poolerVariables())
	markOtherStores(root, env, read)
	return root, unknownVariables(env, read)
}

// markOtherStores records variables that configure an unsupported store.
func markOtherStores(root *node, env map[string]string, read map[string]bool) {
	for _, store := range storeSections() {
		if slices.Contains([]string{"etcd", "etcd3", "kubernetes", "zookeeper"}, store) {
			continue
		}
		prefix := prefixPatroni + strings.ToUpper(store) + "_"
		for name := range env {
			if strings.HasPrefix(name, prefix) && !isServiceLink(name, env[name]) {
				read[name] = true
				root.at([]string{store}, name).set(strings.ToLower(strings.TrimPrefix(name, prefix)),
					newText(env[name], name))
			}
		}
	}
}

// isServiceLink recognizes the variables that container platforms create for a service named pgha or patroni, such as
// PGHA_ETCD3_PORT=tcp://10.0.0.1:2379.
func isServiceLink(name, value string) bool {
	isAddress := strings.HasPrefix(value, "tcp://") || strings.HasPrefix(value, "udp://")
	namesService := strings.HasSuffix(name, "_SERVICE_HOST") || strings.Contains(name, "_SERVICE_PORT")
	namesProtocol := strings.Contains(name, "_TCP_") || strings.Contains(name, "_UDP_")
	return isAddress || namesService || namesProtocol
}

// unknownVariables warns about variables that have one of the prefixes but are not settings. A few PATRONI_ variables
// are set by container images and are skipped.
func unknownVariables(env map[string]string, read map[string]bool) []Warning {
	known := sortedKeys(read)
	var warnings []Warning
	for name, value := range env {
		setByImage := name == "PATRONI_VERSION" || name == "PATRONI_HOME"
		if read[name] || isServiceLink(name, value) || setByImage {
			continue
		}
		message := "unknown variable, ignored"
		if regexp.MustCompile(`^PATRONI_.*[a-z].*_(PASSWORD|OPTIONS)$`).MatchString(name) {
			message += ": it does not create a user, as in Patroni 4.0 and later"
		} else if near := nearestVariable(name, known); near != "" {
			message = "unknown variable, did you mean " + near + "?"
		}
		warnings = append(warnings, Warning{Path: name, Message: message})
	}
	slices.SortFunc(warnings, func(a, b Warning) int { return strings.Compare(a.Path, b.Path) })
	return warnings
}

// nearestVariable returns a known name that differs by a few letters, or else the shortest one that contains all parts
// of name.
func nearestVariable(name string, known []string) string {
	if near := nearest(name, known); near != "" && distance(name, near) <= 3 {
		return near
	}
	best := ""
	for _, candidate := range known {
		words := strings.Split(candidate, "_")
		missing := slices.ContainsFunc(strings.Split(name, "_"), func(word string) bool {
			return !slices.Contains(words, word)
		})
		if !missing && (best == "" || len(candidate) < len(best)) {
			best = candidate
		}
	}
	return best
}
