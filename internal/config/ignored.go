package config

import (
	"slices"
	"strings"
)

// Reasons why a known setting has no effect.
const (
	whyThreads     = "pgha has no thread pool"
	whyDynamic     = "it is read only from /config; change it with pghactl edit-config"
	whyOtherStores = "another configured consensus store takes precedence"
	// whyNotEtcd2 explains the refusal: members that use different etcd APIs do not see each other and could both
	// become the leader.
	whyNotEtcd2 = "with this section Patroni uses etcd's v2 API, whose keys pgha cannot see. For a new cluster, " +
		"rename the section to etcd3. For a running Patroni cluster: patronictl pause --wait; rename etcd to etcd3 " +
		"in all files; restart Patroni on all members; patronictl resume"
)

// patroniOnlyKeys lists by path the settings of Patroni that have no effect, and that also exist as variables.
func patroniOnlyKeys() map[string]string {
	const byLabel = "pgha writes no Endpoints; give the Service a selector for the role label"
	return map[string]string{ //nolint:gosec // explanations, not credentials
		"thread_pool_size":           whyThreads,
		"thread_stack_size":          whyThreads,
		"restapi.thread_pool_size":   whyThreads,
		"restapi.request_queue_size": "the kernel's listen queue is used",
		"restapi.ciphers":            "Go's default cipher suites are used",
		"log.traceback_level":        "pgha logs no tracebacks",
		"log.loggers":                "log.level applies to all parts of pgha",

		"kubernetes.pod_ip":                     byLabel,
		"kubernetes.ports":                      byLabel,
		"kubernetes.standby_leader_label_value": "a standby leader gets leader_label_value",
		"kubernetes.tmp_role_label":             "pgha sets only role_label",
		"kubernetes.bootstrap_labels":           "pgha sets only role_label",
		"kubernetes.cacert":                     "the CA certificate comes from the service account or the kubeconfig",
		"kubernetes.retriable_http_codes":       "a failed renewal is always repeated while the lease lasts",
		"kubernetes.bypass_api_service":         "pgha opens a new connection after each failed request",
	}
}

// ignoredKeys lists by path the settings that are accepted in a member's file without effect. They include every
// cluster setting that is not also a member setting.
func ignoredKeys() map[string]string {
	keys := patroniOnlyKeys()
	for _, path := range settingPaths() {
		keys[path] = whyDynamic
	}
	for _, s := range bind("", &Config{}).all() {
		delete(keys, s.path)
	}
	delete(keys, backupPath) // an error, because ignoring it would leave the cluster without backups
	keys["postgresql.use_slots"] = whyDynamic
	keys["bootstrap.users"] = "Patroni 4.0 removed this section; create users with post_bootstrap"
	keys["dcs_api"] = "configure the store in the etcd3, kubernetes or zookeeper section"
	return keys
}

// storeSections lists the sections that configure a consensus store, in Patroni's order of precedence (C-064).
var storeSections = []string{"consul", "etcd", "etcd3", "exhibitor", "kubernetes", "raft", "zookeeper"}

// isGiven reports whether a section is not empty.
func isGiven(n *node) bool {
	if n == nil || n.kind == nullNode {
		return false
	}
	return n.kind != mapNode || len(n.keys) > 0
}

// refuseCitus rejects a Citus configuration. Its keys are one level deeper, per group. A member would find an empty
// store, treat its data as a separate cluster, and become a second leader of its group.
func refuseCitus(root *node) (found Problems) {
	if section := root.get("citus"); isGiven(section) && !section.blank() {
		found = Problems{{Path: "citus", Want: "pgha does not support Citus: keep this cluster on Patroni, or " +
			"remove the section if it does not use Citus", Origin: section.origin}}
	}
	root.remove("citus")
	return found
}

// chooseStore removes all store sections from the tree except the one that Patroni would use. A cluster must not be
// joined through a different store than it uses: the members would not see each other, and two could become the leader.
func chooseStore(root *node) (problems Problems, ignored []string) {
	var given []string
	for _, name := range storeSections {
		if isGiven(root.get(name)) {
			given = append(given, name)
		} else {
			root.remove(name)
		}
	}
	if len(given) == 0 {
		return nil, nil
	}
	chosen := given[0]
	if slices.Contains(given, "etcd3") && chosen == "etcd" {
		chosen = "etcd3"
	}
	for _, name := range given {
		switch name {
		case chosen:
			continue
		case "etcd": // Patroni would prefer it
			problems = append(problems, Problem{Path: name, Want: whyNotEtcd2, Origin: root.get(name).origin})
		default:
			ignored = append(ignored, name+": "+whyOtherStores)
		}
		root.remove(name)
	}
	section := root.get(chosen)
	switch chosen {
	case "etcd3", "kubernetes", "zookeeper":
	case "etcd":
		root.remove(chosen)
		problems = append(problems, Problem{Path: chosen, Want: whyNotEtcd2, Origin: section.origin})
	default:
		root.remove(chosen)
		problems = append(problems, Problem{
			Path:   chosen,
			Want:   "unsupported consensus store: move the cluster to etcd, Kubernetes or ZooKeeper, then replace this section by etcd3, kubernetes or zookeeper",
			Origin: section.origin,
		})
	}
	return problems, ignored
}

// modernize converts legacy layouts of the tree to the current one.
func modernize(root *node) {
	modernizeInterface(root)
	modernizeUsers(root)
	modernizeZooKeeper(root)
}

// modernizeInterface splits "auth: user:password".
func modernizeInterface(root *node) {
	for _, name := range []string{"restapi", "ctl"} {
		section := root.get(name)
		if old := section.get("auth"); old != nil && old.kind == scalarNode {
			auth := section.at([]string{"authentication"}, old.origin)
			username, password, ok := strings.Cut(old.text, ":")
			if !ok && len(auth.keys) == 0 && !old.blank() {
				root.mistakes = append(root.mistakes, Problem{
					Path: name + ".auth", Want: "expected username:password", Origin: old.origin,
				})
			}
			if ok && len(auth.keys) == 0 {
				auth.set("username", newText(username, old.origin))
				auth.set("password", newText(password, old.origin))
			}
			section.remove("auth")
		}
	}
}

// modernizeUsers moves the database users to postgresql.authentication, and the name to the top.
func modernizeUsers(root *node) {
	pg := root.get("postgresql")
	if pg == nil || pg.kind != mapNode {
		return
	}
	if name := pg.get("name"); name != nil {
		if root.get("name") == nil {
			root.set("name", name)
		}
		pg.remove("name")
	}
	for _, u := range [][2]string{
		{"superuser", "superuser"},
		{"replication", "replication"},
		{"pg_rewind", "rewind"},
		{"pg_rewind", "superuser"},
	} {
		user := pg.get(u[0])
		if user == nil || user.kind != mapNode {
			continue
		}
		auth := pg.at([]string{"authentication"}, user.origin)
		if auth.get(u[1]) == nil {
			auth.set(u[1], user)
		}
	}
	for _, old := range []string{"superuser", "replication", "pg_rewind"} {
		if user := pg.get(old); user != nil && user.kind == mapNode {
			pg.remove(old)
		}
	}
	if auth := pg.get("authentication"); auth != nil {
		for _, user := range auth.values {
			user.remove("network") // a legacy key of the replication user
		}
	}
}
