package config

import (
	"cmp"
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
	return similarKey(key, siblings)
}

// similarKey returns a hint for a misspelled key, or "" if it resembles none of its siblings.
func similarKey(key string, siblings []string) string {
	if near := nearest(key, siblings); near != "" {
		return "unknown key: did you mean " + near + "?"
	}
	return ""
}

// expectedKeys returns the hint for an unknown key of a section that no other program reads.
func expectedKeys(key string, siblings []string) string {
	return cmp.Or(similarKey(key, siblings), "unknown key: expected "+pgoptions.AnyOf(siblings))
}

// rightPlace returns a hint for a key in the wrong section, or "".
func rightPlace(section, key string, dynamic bool) string {
	name := strings.ToLower(key)
	parameters := section == "" || section == "postgresql" || section == "bootstrap"
	switch {
	case !dynamic && join(section, key) == backupPath:
		return "it is a cluster setting: move it to " + declaredPath + "." + backupPath + ", and do not only delete it"
	case section == "pgha.etcd" && key == "join":
		return "rename it to pgha.etcd.seeds; to remove the members that the list omits, also set pgha.etcd.remove_unlisted"
	case section == "ctl" && key == "cafile": // the name that restapi uses
		return "rename it to ctl.cacert"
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
	if _, isOption := find(bind("", &PostgresOptions{}).children(), name); isOption {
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
	for _, s := range bind("", &Config{}).all() {
		where := s.section()
		neverSuggested := where == "postgresql.bin_name" || where == "pgha.poolers"
		top, _, _ := strings.Cut(where, ".")
		validInDynamic := top == "postgresql" && !slices.Contains(localOnlyKeys, second(s.path))
		if slices.Contains(s.names(), key) && where != section && !neverSuggested && (!dynamic || validInDynamic) {
			all = append(all, where)
		}
	}
	if dynamic && section != "" && slices.Contains(dynamicKeys(), key) {
		all = append(all, "")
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

// nearest returns the known name that is most similar to a misspelled one, or "".
func nearest(word string, known []string) string {
	best, bestDistance := "", len(word)/3+1
	for _, candidate := range known {
		if squeeze(candidate) == squeeze(word) {
			return candidate
		}
		if d := distance(word, candidate); d <= bestDistance && (best == "" || d < bestDistance) {
			best, bestDistance = candidate, d
		}
	}
	return best
}

// squeeze removes case and separators, which are often misremembered.
func squeeze(s string) string {
	return strings.NewReplacer("_", "", "-", "", " ", "").Replace(strings.ToLower(s))
}

// endsSwapped reports whether a and b end in the same two letters, in opposite order.
func endsSwapped(a, b string) bool {
	i, j := len(a), len(b)
	return min(i, j) > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
}

// distance counts the letters to insert, delete, replace or swap to get from a to b.
func distance(a, b string) int {
	const tooLong = 64
	if len(a) > tooLong || len(b) > tooLong {
		return tooLong
	}
	before, last := make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row := make([]int, len(b)+1)
		row[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+cost)
			if endsSwapped(a[:i], b[:j]) {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last = last, row
	}
	return last[len(b)]
}
