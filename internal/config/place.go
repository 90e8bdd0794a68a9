package config

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Documents in which a setting can appear.
const (
	inFile    = false
	inDynamic = true // /config, or bootstrap.dcs
)

// unknownKey returns a hint for an unknown key: its correct section or else the most similar key, or "" if there is no
// hint. siblings lists the valid keys of its section.
func unknownKey(section, key string, dynamic bool, siblings []string) string {
	if where := rightPlace(section, key, dynamic); where != "" {
		return "unknown key: " + where
	}
	if near := nearest(key, siblings); near != "" {
		return "unknown key: did you mean " + near + "?"
	}
	return ""
}

// rightPlace returns a hint for a key in the wrong section, or "".
func rightPlace(section, key string, dynamic bool) string {
	name := strings.ToLower(key)
	parameters := section == "" || section == "postgresql" || section == "bootstrap"
	switch {
	case section == "pgha.etcd" && isTLSFileKey(name):
		return "configure the embedded etcd's certificates under pgha.tls"
	case parameters && slices.Contains(derivedGUCs(), name):
		return "remove it: it is derived from postgresql.listen and scope"
	case parameters && slices.Contains(forbiddenGUCs(), name):
		return "remove it: it is derived from postgresql.data_dir"
	}
	places := placesOf(section, key, dynamic)
	if i := slices.Index(places, ""); i >= 0 && len(places) > 1 {
		places[i] = "the top level"
	}
	switch {
	case section == "bootstrap" && (key == "postgresql" || slices.Contains(dynamicKeys(), key)):
		return "it belongs under bootstrap.dcs"
	case len(places) == 1:
		return belongs(places[0])
	case len(places) > 1 && len(places) <= 3:
		return "it belongs under " + pgoptions.AnyOf(places)
	case !dynamic && slices.Contains(dynamicKeys(), key):
		return "it belongs under bootstrap.dcs; for a running cluster use pghactl edit-config"
	case parameters && !dynamic && isControlled(name):
		return "it is a cluster-wide parameter: pghactl edit-config -p " + name + "=…"
	case parameters && isGUC(name):
		return "it belongs under postgresql.parameters"
	}
	return ""
}

// isTLSFileKey reports whether name is a usual key for a certificate or key file, such as certfile or peer_ca_file.
func isTLSFileKey(name string) bool {
	name = strings.TrimPrefix(strings.NewReplacer("_", "", "-", "").Replace(name), "peer")
	return slices.Contains([]string{"certfile", "keyfile", "cafile", "trustedcafile", "cacert", "cert", "key"}, name)
}

func belongs(section string) string {
	if section == "" {
		return "it belongs at the top level"
	}
	return "it belongs under " + section
}

// misplacedParameter returns a hint for a name in parameters that is not a PostgreSQL parameter. It returns "" if the
// name may be valid for this server.
func misplacedParameter(name string) string {
	if isGUC(name) {
		return ""
	}
	if slices.Contains(dynamicKeys(), name) {
		return "not a PostgreSQL parameter: it belongs at the top level of /config"
	}
	if _, options := fields(reflect.ValueOf(&PostgresOptions{}).Elem()); slices.Contains(options, name) {
		return "not a PostgreSQL parameter: it belongs under postgresql"
	}
	const maxTypos = 2
	if near := nearest(name, strings.Fields(gucNames)); near != "" && distance(name, near) <= maxTypos {
		return "not a PostgreSQL parameter: did you mean " + near + "?"
	}
	return ""
}

// placesOf lists the sections that have a key of that name. If some are below section, only those are returned.
func placesOf(section, key string, dynamic bool) []string {
	var all []string
	add := func(where string) {
		if !slices.Contains(all, where) {
			all = append(all, where)
		}
	}
	walkKeys("", reflect.TypeFor[Config](), func(where, name string) {
		neverSuggested := where == "postgresql.bin_name" || where == "pgha.poolers"
		if name != key || where == section || neverSuggested {
			return
		}
		top, _, _ := strings.Cut(where, ".")
		validInDynamic := top == "postgresql" && !slices.Contains(localOnlyKeys(), cmp.Or(second(where), name))
		if !dynamic || validInDynamic {
			add(where)
		}
	})
	if dynamic && section != "" && slices.Contains(dynamicKeys(), key) {
		add("")
	}
	var below []string
	for _, where := range all {
		if section != "" && strings.HasPrefix(where, section+".") {
			below = append(below, where)
		}
	}
	if len(below) > 0 {
		return below
	}
	return all
}

// second returns the second element of a path, or "".
func second(path string) string {
	_, rest, _ := strings.Cut(path, ".")
	first, _, _ := strings.Cut(rest, ".")
	return first
}

// walkKeys calls f with each known key of the file and its section. User-defined names are not included.
func walkKeys(section string, typ reflect.Type, f func(section, key string)) {
	if typ.Kind() == reflect.Pointer {
		typ = typ.Elem()
	}
	if typ.Kind() != reflect.Struct || typ == reflect.TypeFor[Secret]() {
		return
	}
	named, names := fields(reflect.New(typ).Elem())
	for _, name := range names {
		f(section, name)
		for _, alias := range named[name].aliases {
			f(section, alias)
		}
		walkKeys(join(section, name), named[name].value.Type(), f)
	}
}

// nonessential reports whether an invalid value at path is replaced by its default. No data depends on these settings,
// and Patroni also runs with such a file. docs/reference/configuration.md lists the settings that are rejected instead.
func nonessential(path string) bool {
	for _, p := range []string{
		"log", "watchdog", "ctl.insecure", "restapi.server_tokens", "restapi.http_extra_headers",
		"restapi.https_extra_headers",
		"postgresql.pg_ctl_timeout", "postgresql.callbacks", "postgresql.use_unix_socket",
		"postgresql.use_unix_socket_repl",
		"postgresql.use_pg_rewind", "postgresql.remove_data_directory_on_rewind_failure",
		"postgresql.remove_data_directory_on_diverged_timelines",
		"tags." + tagFailoverPriority, "tags." + tagSyncPriority, "tags." + tagNoStream, "tags." + tagReplicateFrom,
		"postgresql.bin_dir", "postgresql.pgpass", "postgresql.proxy_address", "postgresql.use_slots",
	} {
		if path == p || strings.HasPrefix(path, p+".") {
			return true
		}
	}
	return false
}

// resetToDefault resets the setting at path.
func (c *Config) resetToDefault(path string) {
	into, from := addressable(c), addressable(Default())
	for key := range strings.SplitSeq(path, ".") {
		if into.Kind() == reflect.Map { // tags
			into.SetMapIndex(reflect.ValueOf(key), reflect.Value{})
			return
		}
		if into.Kind() != reflect.Struct {
			return
		}
		named, _ := fields(into)
		defaults, _ := fields(from)
		f, ok := named[key]
		if !ok {
			return
		}
		into, from = f.value, defaults[key].value
	}
	into.Set(from)
}
