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
)

// variable maps the name of a variable to the path of a setting.
type variable struct{ name, path string }

// variables lists every variable that is read. Of two names for one setting, the later one wins.
func variables() []variable {
	list := []variable{
		{"PATRONI_CITUS_GROUP", "citus.group"},
		{"PATRONI_CITUS_DATABASE", "citus.database"},
		{"PGHA_BOOTSTRAP_STRICT", "bootstrap.dcs.synchronous_mode_strict"},
		{"PGHA_BACKUP", declaredPath + "." + backupPath + ".to"},
	}
	for _, path := range sortedKeys(patroniOnlyKeys()) {
		list = append(list, variable{prefixPatroni + strings.ToUpper(strings.ReplaceAll(path, ".", "_")), path})
	}
	for _, s := range bind("", &Config{}).all() {
		for _, name := range s.variables() {
			if !strings.HasSuffix(name, "_") {
				list = append(list, variable{name, s.path})
			}
		}
		if s.section() == "etcd3" { // chooseStore refuses the section etcd
			list = append(list, variable{"PATRONI_ETCD_" + strings.ToUpper(s.key), "etcd." + s.key})
		}
	}
	for _, v := range list {
		if name, ok := strings.CutPrefix(v.name, prefixPatroni); ok {
			list = append(list, variable{prefixPgha + name, v.path})
		}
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
func fromEnvironment(env map[string]string) (*node, Problems) {
	root := newMap("environment")
	read := map[string]bool{prefixPatroni + configurationVariable: true, prefixPgha + configurationVariable: true}
	for _, v := range variables() {
		read[v.name] = true
		value, ok := env[v.name]
		if !ok || isServiceLink(v.name, value) {
			continue
		}
		keys := strings.Split(v.path, ".")
		last := len(keys) - 1
		n := newText(value, v.name)
		if _, err := pgoptions.ParseBool(value); err == nil && keys[0] == "bootstrap" {
			n.scalar = boolScalar // bootstrap.dcs is kept as written, so nothing else converts the text
		}
		if v.path == declaredPath && strings.HasPrefix(value, "{") { // merge it with PGHA_BACKUP and the file
			if parsed, err := parsePairs(value, v.name); err == nil {
				n = parsed
			}
		}
		one := newMap(v.name)
		one.at(keys[:last], v.name).set(keys[last], n)
		root.merge(one)
	}
	markOtherStores(root, env, read)
	return root, unknownVariables(env, read)
}

// markOtherStores records variables that configure an unsupported store.
func markOtherStores(root *node, env map[string]string, read map[string]bool) {
	for _, store := range storeSections {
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

var patroniUserVariable = regexp.MustCompile(`^PATRONI_.*[a-z].*_(PASSWORD|OPTIONS)$`)

// unknownVariables warns about variables that have one of the prefixes but are not settings. A few PATRONI_ variables
// are set by container images and are skipped.
func unknownVariables(env map[string]string, read map[string]bool) Problems {
	known := sortedKeys(read)
	var warnings Problems
	for name, value := range env {
		setByImage := name == "PATRONI_VERSION" || name == "PATRONI_HOME"
		if read[name] || isServiceLink(name, value) || setByImage {
			continue
		}
		message := "unknown variable, ignored"
		if patroniUserVariable.MatchString(name) {
			message += ": it does not create a user, as in Patroni 4.0 and later"
		} else if near := nearestVariable(name, known); near != "" {
			message = "unknown variable, did you mean " + near + "?"
		}
		warnings = append(warnings, Problem{Kind: UnknownKey, Path: name, Want: message})
	}
	slices.SortFunc(warnings, func(a, b Problem) int { return strings.Compare(a.Path, b.Path) })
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
