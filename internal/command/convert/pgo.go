package convert

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/lazy"
)

// pgo translates a PostgresCluster of Crunchy Data's operator, and returns hints for the fields that it leaves.
func (c *converter) pgo(root field) map[string]string {
	spec := c.resource(root)
	c.image(spec.get("image"), spec.get("postgresVersion"))
	c.values.set("store.type", "kubernetes")
	c.values.set("image.pullPolicy", spec.get("imagePullPolicy").text())
	var pullSecrets []any
	for _, secret := range spec.get("imagePullSecrets").items() {
		pullSecrets = append(pullSecrets, secret.get("name").required())
	}
	c.values.set("image.pullSecrets", pullSecrets)
	c.values.set("podLabels", spec.get("metadata.labels").mapping())
	c.values.set("podAnnotations", spec.get("metadata.annotations").mapping())
	c.values.set("service", pgoService(spec.get("service")))
	c.values.set("tls.existingSecret", spec.get("customTLSSecret.name").text())
	if spec.get("shutdown").enabled() {
		c.values.set("shutdown", true)
	}
	if port := spec.get("port"); port.number(1, 5432) != 5432 {
		port.note(Dropped, "PostgreSQL listens on port 5432")
	}
	c.pgoInstances(spec.get("instances"))

	dynamic := spec.get("patroni.dynamicConfiguration")
	c.patroniSettings(dynamic)
	c.timing(spec.get("patroni.leaderLeaseDurationSeconds"), spec.get("patroni.syncPeriodSeconds"), field{})
	c.parameters(dynamic.get("postgresql.parameters"))
	c.parameters(spec.get("config.parameters"))
	c.pgHba(dynamic.get("postgresql.pg_hba"))
	for _, key := range []string{"postgresql.use_slots", "postgresql.use_pg_rewind"} {
		c.values.set("settings."+key, dynamic.get(key).take())
	}

	schemas := root.get("metadata.annotations").child(
		"postgres-operator.crunchydata.com/autoCreateUserSchema",
	).enabled()
	c.pgoUsers(spec.get("users"), spec.get("databaseInitSQL"), schemas)
	c.pgoPooler(spec.get("proxy.pgBouncer"))
	c.pgoMonitoring(spec.get("monitoring.pgmonitor.exporter"))
	c.pgoBackups(spec)
	c.pgoDefaults()
	const inImage, withPostgres = "the program is part of pgha's image", "pgBackRest runs in the members' pods"
	return map[string]string{
		"spec.backups.pgbackrest.image":            inImage,
		"spec.proxy.pgBouncer.image":               inImage,
		"spec.monitoring.pgmonitor.exporter.image": inImage,
		"spec.backups.pgbackrest.jobs":             withPostgres,
		"spec.backups.pgbackrest.repoHost":         withPostgres,
		"spec.backups.pgbackrest.sidecars":         withPostgres,
		"spec.backups.pgbackrest.manual":           "use pghactl backup now",
		"spec.backups.pgbackrest.restore":          "a restore is not repeated; use pghactl restore or the value restore",
		"spec.customReplicationTLSSecret":          "replication uses certificates from the cluster secret; see tls.internal",
		"spec.replicaService":                      "port 5433 of the Service leads to the standbys",
		"spec.patroni.switchover":                  "use pghactl switchover",
		"spec.instances.minAvailable":              "the PodDisruptionBudget allows one unavailable member",
	}
}

func pgoService(f field) values {
	out := values{}
	out.set("type", f.get("type").text())
	out.set("annotations", f.get("metadata.annotations").mapping())
	return out
}

// pgoInstances translates the first instance set to the top level, and the others to additional sets.
func (c *converter) pgoInstances(f field) {
	sets := f.items()
	if len(sets) == 0 {
		f.fail("at least one instance set")
		return
	}
	separateWAL := sets[0].get("walVolumeClaimSpec").present()
	for i, set := range sets {
		out, name := c.values, set.get("name")
		if name.take(); i > 0 {
			out = values{"name": name.required()}
			if slices.Contains([]string{"main", "etcd", "proxy", "pooler"}, name.text()) {
				name.note(Action, "the chart reserves this name; rename the set in instances")
			}
			c.values.add("instances", out)
		}
		out.set("replicas", set.get("replicas").number(1, 1))
		out.set("resources", memberResources(set.get("resources")))
		out.set("tolerations", set.get("tolerations").list())
		out.set("priorityClassName", set.get("priorityClassName").text())
		out.set("persistence", pgoClaim(set.get("dataVolumeClaimSpec"), i == 0))
		if separateWAL {
			out.set("walPersistence", pgoClaim(set.get("walVolumeClaimSpec"), i == 0))
		}
		if i == 0 {
			c.pgoSpread(set)
			c.pgoPodMetadata(set.get("metadata"), len(sets) > 1)
			c.sidecars(set.get("containers"))
		}
		strength, _ := c.values["antiAffinity"].(string)
		out.set("affinity", c.nodeAffinity(set.get("affinity.nodeAffinity"), strength))
		for _, key := range []string{"tolerations", "affinity", "priorityClassName"} {
			if out[key] == nil && c.values[key] != nil {
				set.note(Changed, "this set inherits %s from the first one", key)
			}
		}
	}
	if separateWAL {
		c.values.set("walPersistence.enabled", true)
	}
}

// pgoPodMetadata adds the labels and annotations of the first instance set to those of the cluster.
func (c *converter) pgoPodMetadata(f field, otherSets bool) {
	for key, value := range map[string]string{"labels": "podLabels", "annotations": "podAnnotations"} {
		merged := map[string]any{}
		cluster, _ := c.values[value].(map[string]any)
		maps.Copy(merged, cluster)
		maps.Copy(merged, f.get(key).mapping())
		c.values.set(value, merged)
	}
	if otherSets && f.present() {
		f.note(Changed, "applies to the members of all sets")
	}
}

// pgoClaim translates a volume claim. Only the main set has access modes.
func pgoClaim(f field, main bool) values {
	out := values{}
	out.set("size", f.get("resources.requests.storage").quantity())
	out.set("storageClass", f.get("storageClassName").text())
	if modes := f.get("accessModes").list(); main {
		out.set("accessModes", modes)
	}
	return out
}

// pgoSpread translates the rules that spread the members across nodes and zones.
func (c *converter) pgoSpread(set field) {
	c.values.set("antiAffinity", antiAffinity(set.get("affinity"), hostnameKey))
	c.values.set("zones.spread", antiAffinity(set.get("affinity"), zoneKey))
	for _, constraint := range set.get("topologySpreadConstraints").items() {
		rule, _ := constraint.value.(map[string]any)
		key, _ := rule["topologyKey"].(string)
		if value, known := map[string]string{zoneKey: "zones.spread", hostnameKey: "antiAffinity"}[key]; known {
			if rule["whenUnsatisfiable"] == "DoNotSchedule" {
				c.values.set(value, "required")
			}
			constraint.drop(Changed, "the members are spread by the value "+value)
		}
	}
}

// pgoUsers translates the users so that each can create tables. From PostgreSQL 15, only a database's owner may do that
// in the schema public. The first user of a database therefore owns it, unless each user gets a schema.
func (c *converter) pgoUsers(users, initSQL field, schemas bool) {
	c.values.set("roleSecrets.name", c.Release+"-pguser-{role}")
	var first values
	addDatabases := func(role values, names []any) {
		if added := c.pgoDatabases(role, names, schemas); first == nil && len(added) > 0 {
			first = added[0]
		}
	}
	if !users.present() { // the operator's default
		if role := c.addRole(users, c.Release, nil); role != nil {
			addDatabases(role, []any{c.Release})
		}
	}
	seen := map[string]bool{}
	for _, user := range users.items() {
		nameField := user.get("name")
		name := nameField.required()
		if seen[name] && name != "" {
			nameField.failWithRemedy("a unique name", "merge the two entries")
		}
		seen[name] = true
		var names []any
		for _, database := range user.get("databases").items() {
			names = append(names, database.required())
		}
		user.get("password.type").oneOf("ASCII", "AlphaNumeric") // generated passwords are alphanumeric
		role := c.addRole(user, name, strings.Fields(user.get("options").text()))
		if role == nil {
			role = values{} // its databases are still created
		}
		addDatabases(role, names)
	}
	if !schemas && first != nil {
		users.note(Changed,
			"the first user of a database owns it and the others get schemas, so that each can create tables")
	}
	if initSQL.present() && first != nil {
		c.values.set("initSQLConfigMap", initSQL.get("name").required())
		key := initSQL.get("key").required()
		first.set("init_sql", strings.TrimSuffix(key, ".sql")+".sql")
		initSQL.note(Action, "the file %s of the ConfigMap now runs in the database %s, in one transaction; remove psql commands such as \\c",
			first["init_sql"], first["name"])
	}
}

// pgoDatabases gives a role its databases, and returns their entries.
func (c *converter) pgoDatabases(role values, names []any, schemas bool) (added []values) {
	role.set("databases", names)
	for _, item := range names {
		name, _ := item.(string)
		if name == "postgres" {
			continue
		}
		database := c.addDatabase(name)
		added = append(added, database)
		if !schemas && database["owner"] == nil {
			database.set("owner", role["name"])
		}
		if schemas || database["owner"] != role["name"] {
			role["schema"] = true
		}
	}
	return added
}

func (c *converter) pgoPooler(f field) {
	if !f.present() {
		return
	}
	pooler := values{"enabled": true}
	if pooler["replicas"] = f.get("replicas").number(0, 1); pooler["replicas"] == 0 {
		f.take()
		return
	}
	pooler.set("poolMode", f.get("config.global.pool_mode").oneOf("session", "transaction", "statement"))
	if pooler["poolMode"] == "session" {
		f.note(Changed, "in session mode, the operator's default, a switchover disconnects the clients; "+
			"set pooler.poolMode to transaction if the applications allow it")
	}
	if port := f.get("port"); port.number(1, 5432) != 5432 {
		port.note(Dropped, "the pooler's Service has port 5432")
	}
	pooler.set("settings", f.get("config.global").mapping())
	pooler.set("resources", resources(f.get("resources")))
	pooler.set("tolerations", f.get("tolerations").list())
	pooler.set("service", pgoService(f.get("service")))
	pooler.set("tls.existingSecret", f.get("customTLSSecret.name").text())
	pooler.set("antiAffinity", antiAffinity(f.get("affinity"), hostnameKey))
	c.values.set("pooler", pooler)
	f.note(Action, "point applications to the Service %s-pooler; the Secrets have no pgbouncer-* keys", c.Release)
}

func (c *converter) pgoMonitoring(exporter field) {
	if !exporter.present() {
		return
	}
	c.values.set("monitoring.enabled", true)
	c.values.set("monitoring.resources", resources(exporter.get("resources")))
	var names []any
	databases, _ := c.values["databases"].([]any)
	for _, item := range databases {
		database, _ := item.(map[string]any)
		names = append(names, database["name"])
	}
	c.values.set("monitoring.databases", names)
	c.values.set("access.monitoring", []any{map[string]any{"namespaceSelector": namespaceSelector("monitoring")}})
	exporter.note(Action, "check that Prometheus and its operator run in the namespace of access.monitoring; "+
		"the chart's alerts and dashboards replace those for ccp_* metrics")
}

func namespaceSelector(name string) map[string]any {
	return map[string]any{"matchLabels": map[string]any{"kubernetes.io/metadata.name": name}}
}

// pgoStanza is the name of every PGO cluster in its repositories.
const pgoStanza = "db"

// pgoBackups translates the repositories, and the two ways in which a cluster can be fed from one.
func (c *converter) pgoBackups(spec field) {
	backrest := spec.get("backups.pgbackrest")
	c.values.set("backup", c.pgoRepositories(backrest, backrest.get("repos").items()))
	c.pgoBackupResources(backrest)
	standby := spec.get("standby")
	switch {
	case standby.get("enabled").enabled():
		c.standbyCredentials(standby)
		c.values.set("standby.host", standby.get("host").text())
		c.values.set("standby.port", standby.get("port").take())
		if standby.get("repoName").text() != "" {
			c.values.set("backup.pgbackrest.stanza", pgoStanza)
		}
		return
	case c.values["backup"] != nil:
		backrest.note(Changed,
			"backups go to a new stanza, named after the cluster's scope; the old ones stay and no longer expire")
	}
	standby.take()

	if source := spec.get("dataSource.pgbackrest"); source.present() {
		c.values.set("dataSource.backup", c.pgoRepositories(source, []field{source.get("repo")}))
		c.values.set("dataSource.cluster", cmp.Or(source.get("stanza").text(), pgoStanza))
		c.pgoTarget(source.get("options"))
		source.note(Action, "the cluster is created from these backups; remove dataSource if you import newer data")
	} else if source := spec.get("dataSource.postgresCluster"); source.present() {
		// Without its repository the bootstrap fails, which is better than an empty cluster in place of a copy.
		c.values.set("dataSource.cluster", pgoStanza)
		c.pgoTarget(source.get("options"))
		source.drop(Action, "set dataSource.backup to the backup value that you get by converting the source cluster")
	}
}

// pgoBackupResources translates the resources of the sidecar, which reads and compresses the files, or else of the
// jobs.
func (c *converter) pgoBackupResources(backrest field) {
	for _, path := range []string{"sidecars.pgbackrest.resources", "jobs.resources"} {
		if given := backrest.get(path); given.present() {
			out := resources(given)
			if request := given.get("requests.cpu"); request.present() && !given.get("limits.cpu").present() {
				out.set("limits.cpu", request.quantity()) // the chart's default limit could be below the request
				given.note(Changed, "the CPU request is also the limit")
			}
			c.values.set("backupResources", out)
			return
		}
	}
}

var secretOption = lazy.Regexp(`-(secret|pass|token|s3-key|azure-key|sse-customer-key)$`)

// pgoRepositories returns a value in the syntax of pgha.backup, or nil if there are no repositories.
func (c *converter) pgoRepositories(f field, repos []field) values {
	if len(repos) == 0 {
		return nil
	}
	section := values{}
	for _, repo := range repos {
		name := repo.get("name").required()
		out := values{"name": name}
		for _, key := range []string{"s3", "gcs", "azure", "schedules"} {
			out.set(key, repo.get(key).mapping())
		}
		if volume := repo.get("volume"); volume.present() {
			out.set("volume.path", "/backups/"+name)
			f.get("global").child(name+"-path").drop(Changed, "the repository is in /backups/"+name)
			c.pgoBackupVolume(volume.get("volumeClaimSpec"))
		}
		section.add("repos", out)
	}
	for _, key := range f.get("global").keys() {
		if secretOption().MatchString(key) {
			f.get("global").child(key).drop(Action,
				"values must not contain secrets; move it to the Secret backupStorage.filesSecret")
		}
	}
	section.set("global", f.get("global").mapping())
	for _, source := range f.get("configuration").items() {
		storage, _ := c.values["backupStorage"].(map[string]any)
		name := source.get("secret.name")
		if name.present() && (storage["filesSecret"] == nil || storage["filesSecret"] == name.value) {
			c.values.set("backupStorage.filesSecret", name.text())
		} else {
			source.drop(Action, "the chart mounts one Secret; add these files to backupStorage.filesSecret")
		}
	}
	return values{"pgbackrest": map[string]any(section)}
}

func (c *converter) pgoBackupVolume(claim field) {
	if storage, _ := c.values["backupStorage"].(map[string]any); storage["volume"] != nil {
		claim.drop(Changed, "all repositories share one volume; raise backupStorage.volume.size")
		return
	}
	volume := pgoClaim(claim, false)
	volume.set("enabled", true)
	c.values.set("backupStorage.volume", volume)
	claim.note(Action, "all members mount a new backup volume, so its StorageClass must support ReadWriteMany")
}

// pgoTarget translates the options of pgBackRest's restore command.
func (c *converter) pgoTarget(f field) {
	options := map[string]string{}
	for _, item := range f.items() {
		name, value, _ := strings.Cut(item.text(), "=")
		if name == "--type" || name == "--target" || name == "--set" {
			options[name] = strings.Trim(value, `"'`)
		} else if name != "--target-action" || value != "promote" {
			item.note(Dropped, "no counterpart")
		}
	}
	c.values.set("dataSource.backup_name", options["--set"])
	switch kind := options["--type"]; kind {
	case "time", "xid", "lsn", "name":
		c.values.set("dataSource.to_"+kind, options["--target"])
	case "", "default":
	default:
		f.note(Action, "this type of recovery has no counterpart; the cluster is restored to the end of the archive")
	}
}
