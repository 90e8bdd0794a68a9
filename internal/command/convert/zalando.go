package convert

import (
	"cmp"
	"slices"
)

// zalandoDumpSchedule is the default of the operator's logical_backup_schedule.
const zalandoDumpSchedule = "30 00 * * *"

// zalando translates a postgresql resource of Zalando's operator, and returns hints for the fields that it leaves.
func (c *converter) zalando(root field) map[string]string {
	spec := c.resource(root)
	c.image(spec.get("dockerImage"), spec.get("postgresql.version"))
	instances := spec.get("numberOfInstances")
	if n := instances.number(0, 1); n > 0 {
		c.values.set("replicas", n)
	} else {
		c.values.set("shutdown", true)
		instances.note(Action, "shutdown is true; set replicas before you start the cluster")
	}
	c.values.set("store.type", "kubernetes")
	c.values.set("persistence.size", spec.get("volume.size").quantity())
	c.values.set("persistence.storageClass", spec.get("volume.storageClass").text())
	c.values.set("persistence.subPath", spec.get("volume.subPath").text())
	c.values.set("resources", memberResources(spec.get("resources")))
	c.values.set("affinity", c.nodeAffinity(spec.get("nodeAffinity"), "preferred"))
	c.values.set("tolerations", spec.get("tolerations").list())
	c.values.set("podAnnotations", spec.get("podAnnotations").mapping())
	c.values.set("priorityClassName", spec.get("podPriorityClassName").text())
	c.values.set("tls.existingSecret", spec.get("tls.secretName").text())
	c.sidecars(spec.get("sidecars"))
	c.zalandoVolumes(spec.get("additionalVolumes"))

	c.parameters(spec.get("postgresql.parameters"))
	c.patroniSettings(spec.get("patroni"))
	c.pgHba(spec.get("patroni.pg_hba"))
	initdb := spec.get("patroni.initdb")
	for _, key := range initdb.keys() {
		switch value := initdb.child(key).text(); value {
		case "true":
			c.values.add("initdb", key)
		case "false":
		default:
			c.values.add("initdb", values{key: value})
		}
	}

	c.zalandoUsers(spec)
	c.zalandoServices(spec)
	c.spiloDefaults()
	if backup := spec.get("enableLogicalBackup"); backup.enabled() {
		// The chart rejects a schedule without a destination, so the note carries it. A schedule is no secret.
		backup.note(Action,
			"the bucket is in the operator's configuration; add backup.logical: {to: URL, schedule: %q}",
			cmp.Or(spec.get("logicalBackupSchedule").text(), zalandoDumpSchedule))
	}
	if host := spec.get("standby.standby_host").text(); host != "" {
		c.standbyCredentials(spec.get("standby"))
		c.values.set("standby.host", host)
		c.values.set("standby.port", spec.get("standby.standby_port").number(1, 5432))
	} else {
		spec.get("standby").drop(Action,
			"pgha's image cannot read Spilo's archive; set standby.host, or the cluster starts empty")
	}
	spec.get("clone").drop(Action,
		"pgha's image cannot read Spilo's backups, so the cluster starts empty; import a dump")
	return map[string]string{
		"spec.teamId":             "pgha has no teams; declare the team's roles in roles",
		"spec.env":                "Spilo's variables have no effect; use backup for archiving, and env for others",
		"spec.preparedDatabases":  "declare the databases and roles, and create schemas and privileges with init_sql",
		"spec.maintenanceWindows": "pgha restarts members only after a change of the release",
		"spec.enableShmVolume":    "use dynamic_shared_memory_type in parameters",
	}
}

func (c *converter) zalandoUsers(spec field) {
	c.values.set("roleSecrets.name", "{role}."+c.Release+".credentials.postgresql.acid.zalan.do")
	users, databases := spec.get("users"), spec.get("databases")
	var declared []string
	for _, name := range users.keys() {
		var options []string
		user := users.child(name)
		for _, option := range user.items() {
			options = append(options, option.text())
		}
		if c.addRole(user, name, options) != nil {
			declared = append(declared, name)
		}
	}
	for _, name := range databases.keys() {
		f := databases.child(name)
		owner := f.required()
		if database := c.addDatabase(name); slices.Contains(declared, owner) {
			database.set("owner", owner)
		} else if owner != "postgres" {
			f.note(Action,
				"the owner is not a declared role, so the superuser owns the database; add the owner to roles")
		}
	}
}

// zalandoServices translates the load balancers and the pooler.
func (c *converter) zalandoServices(spec field) {
	ranges := spec.get("allowedSourceRanges")
	networks := ranges.list()
	expose := func(prefix string, enable field) bool {
		if !enable.enabled() {
			return false
		}
		c.values.set(prefix+"service.type", "LoadBalancer")
		if c.values.set(prefix+"service.loadBalancerSourceRanges", networks); len(networks) == 0 {
			enable.note(Action, "the load balancer accepts every address; set %sservice.loadBalancerSourceRanges",
				prefix)
		}
		return true
	}
	exposed := expose("", spec.get("enableMasterLoadBalancer"))
	c.values.set("service.annotations", spec.get("serviceAnnotations").mapping())
	if replica := spec.get("enableReplicaLoadBalancer"); replica.enabled() && exposed {
		replica.note(Changed, "port 5433 of the same load balancer leads to the standbys")
	} else if replica.enabled() {
		replica.note(Dropped, "a load balancer would also expose the primary; set service.type if that is acceptable")
	}

	pooler, enable := spec.get("connectionPooler"), spec.get("enableConnectionPooler")
	if enable.present() && !enable.enabled() || !enable.present() && !pooler.present() {
		pooler.take()
		return
	}
	c.values.set("pooler.enabled", true)
	replicas := pooler.get("numberOfInstances").number(1, 2)
	c.values.set("pooler.replicas", replicas)
	c.values.set("pooler.poolMode", pooler.get("mode").oneOf("transaction", "session"))
	c.values.set("pooler.resources", resources(pooler.get("resources")))
	if limit := pooler.get("maxDBConnections"); limit.present() { // the operator divides it among the pods
		c.values.set("pooler.settings.max_db_connections", max(1, limit.number(1, 0)/max(1, replicas)))
	}
	expose("pooler.", spec.get("enableMasterPoolerLoadBalancer"))
}

func (c *converter) zalandoVolumes(f field) {
	for _, item := range f.items() {
		name := item.get("name").required()
		volume := values(item.get("volumeSource").mapping())
		if volume == nil {
			item.get("volumeSource").fail("a mapping")
			continue
		}
		volume.set("name", name)
		c.values.add("extraVolumes", volume)
		targets := item.get("targetContainers")
		if len(targets.list()) > 0 {
			targets.note(Action,
				"the volume is mounted in the container postgres; add volumeMounts to the sidecars that need it")
		}
		mount := values{"name": name, "mountPath": item.get("mountPath").required()}
		mount.set("subPath", item.get("subPath").text())
		c.values.add("extraVolumeMounts", mount)
	}
}
