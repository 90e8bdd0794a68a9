package convert

import (
	"cmp"
	"net"
	"strings"
)

// patroniChart translates the values of the Patroni chart, and returns hints for the fields that it leaves. The result
// has the names, paths and user of the old release, so that it starts on the existing volumes.
func (c *converter) patroniChart(root field) map[string]string {
	c.values.set("replicas", root.get("replicaCount").number(1, 5))
	c.values.set("nameOverride", cmp.Or(root.get("nameOverride").text(), "patroni"))
	c.values.set("fullnameOverride", root.get("fullnameOverride").text())
	c.values.set("image.pullPolicy", root.get("image.pullPolicy").text())
	if version := root.get("env.PGVERSION"); version.present() {
		c.image(root.get("image"), version)
	} else {
		imageOfUnknownVersion(root.get("image"))
	}
	root.get("env").drop(Dropped, "Spilo's variables have no effect; use parameters and settings")
	for _, role := range [][2]string{{"superuser", "tea"}, {"admin", "cola"}, {"standby", "pinacolada"}} {
		f := root.get("credentials." + role[0])
		password := cmp.Or(f.text(), role[1])
		if c.values.set("credentials."+role[0], password); password == role[1] {
			f.note(Action,
				"this is the old chart's public default; change the password in PostgreSQL and in the values")
		}
	}
	c.values.set("database", "postgres")
	c.values.set("env", []any{map[string]any{"name": "PATRONI_REPLICATION_USERNAME", "value": "standby"}})
	c.values.set("user", values{"uid": 101, "gid": 103})
	c.values.set("roleLabel", values{"name": "spilo-role", "primary": "master", "replica": "replica"})
	// The md5 method accepts both the MD5 hashes of old passwords and SCRAM verifiers.
	c.values.set("pgHba", append(memberRules("md5"), "hostssl all all all md5"))
	root.get("credentials").note(Changed,
		"the superuser cannot log in from other pods, and applications need TLS; see pgHba")

	volume := root.get("persistentVolume")
	if enabled := volume.get("enabled"); enabled.present() && !enabled.enabled() {
		enabled.note(Dropped, "members always have a persistent volume")
	}
	c.values.set("persistence", values{
		"name": "storage-volume", "dataDirectory": "pgroot/data", "size": cmp.Or(volume.get("size").quantity(), "2Gi"),
		"mountPath": cmp.Or(volume.get("mountPath").text(), "/home/postgres/pgdata"),
	})
	if class := volume.get("storageClass"); class.value != "-" { // which stands for no class
		c.values.set("persistence.storageClass", class.text())
	}
	c.values.set("persistence.subPath", volume.get("subPath").text())
	c.values.set("persistence.accessModes", volume.get("accessModes").list())
	c.values.set("persistence.annotations", volume.get("annotations").mapping())

	c.values.set("resources", memberResources(root.get("resources")))
	c.values.set("nodeSelector", root.get("nodeSelector").mapping())
	c.values.set("tolerations", root.get("tolerations").list())
	c.values.set("podAnnotations", root.get("podAnnotations").mapping())
	c.values.set("antiAffinity", antiAffinity(root.get("affinity"), hostnameKey))
	c.values.set("zones.spread", antiAffinity(root.get("affinity"), zoneKey))
	for _, path := range []string{"rbac.create", "serviceAccount.create"} {
		if f := root.get(path); f.present() {
			c.values.set(path, f.enabled())
		}
	}
	c.values.set("serviceAccount.name", root.get("serviceAccount.name").text())
	c.patroniChartStore(root)
	c.walE(root.get("walE"))
	c.spiloDefaults()
	return map[string]string{
		"affinityTemplate":      "use antiAffinity, zones or affinity",
		"affinity.nodeAffinity": "use nodeSelector, or affinity, which replaces antiAffinity and zones",
	}
}

// patroniChartStore translates the choice of the consensus store.
func (c *converter) patroniChartStore(root field) {
	etcd := root.get("etcd")
	if etcd.get("enable").enabled() && !etcd.get("deployChart").enabled() {
		for host := range strings.SplitSeq(etcd.get("host").text(), ",") {
			if _, _, err := net.SplitHostPort(host); err != nil && host != "" {
				host = net.JoinHostPort(host, "2379")
			}
			if host != "" {
				external, _ := c.values["etcd"].(map[string]any)
				hosts, _ := external["hosts"].([]any)
				c.values.set("etcd.hosts", append(hosts, host))
			}
		}
		if domain := etcd.get("discovery").text(); c.values["etcd"] == nil {
			c.values.set("etcd.srv", domain)
		}
	}
	switch zooKeeper := root.get("zookeeper"); {
	case c.values["etcd"] != nil:
		etcd.note(Action,
			"check that this etcd serves API v3, or remove etcd from the values to let the chart deploy one")
	case etcd.get("enable").enabled(): // the chart deploys etcd
	case zooKeeper.get("enable").enabled() && !zooKeeper.get("deployChart").enabled() &&
		zooKeeper.get("hosts").text() != "":
		var hosts []any
		for host := range strings.SplitSeq(zooKeeper.get("hosts").text(), ",") {
			hosts = append(hosts, strings.Trim(host, ` '"`))
		}
		c.values.set("store.type", "zookeeper")
		c.values.set("store.zookeeper.hosts", hosts)
	case zooKeeper.get("enable").enabled():
		zooKeeper.note(Changed,
			"the chart deploys etcd, not ZooKeeper; for your own ensemble, set store.type and store.zookeeper.hosts")
	case root.get("consul.enable").enabled():
		root.get("consul").note(Changed, "Consul is not supported; the chart deploys etcd")
	default:
		c.values.set("store.type", "kubernetes")
	}
	if c.values["store"] != nil {
		c.values.set("scope", "{name}") // the old scope, under which pgha finds Patroni's lock, settings and history
	}
	for _, key := range []string{"etcd", "kubernetes", "zookeeper", "consul"} {
		root.get(key).take()
	}
}

// walE translates WAL-E's settings to pgBackRest's.
func (c *converter) walE(f field) {
	if !f.get("enable").enabled() {
		f.take()
		// The data directory has Spilo's archive_mode, but its archive_command is not in pgha's image.
		c.values.set("parameters.archive_command", "/bin/true")
		return
	}
	storage, bucket := "gcs", values{}
	if s3 := f.get("s3Bucket"); !isEmpty(s3.value) {
		storage, bucket = "s3", s3Bucket(s3.text(), "us-east-1")
		s3.note(Action, "the values name no region; check region and endpoint in backup.pgbackrest.repos")
	} else {
		bucket.set("bucket", f.get("gcsBucket").required())
	}
	schedule := cmp.Or(f.get("scheduleCronJob").text(), "00 01 * * *")
	backup := repository(storage, bucket, "", schedule, f.get("retainBackups").number(1, 2))
	backup.set("replicas.threshold_megabytes", f.get("backupThresholdMegabytes").number(0, 1024))
	backup.set("replicas.threshold_backup_size_percentage", f.get("backupThresholdPercentage").number(0, 30))
	c.values.set("backup", backup)
	f.get("kubernetesSecret").drop(Action,
		"pgBackRest needs its own credentials; see docs/how-to/kubernetes-backups.md")
	f.note(Changed,
		"pgBackRest replaces WAL-E and cannot read its backups; keep them until the new ones cover your retention")
}
