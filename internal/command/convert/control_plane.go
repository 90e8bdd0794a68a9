package convert

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strconv"

	"github.com/pgha/pgha/internal/base/lazy"
)

// controlPlane translates the values of the template "PostgreSQL Highly Available", and returns hints for the fields
// that it leaves. Missing values get the template's defaults.
func (c *converter) controlPlane(root field) map[string]string {
	c.values.set("replicas", root.get("replicas").number(1, 3))
	imageOfUnknownVersion(root.get("image"))
	c.values.set("resources.requests.cpu", cmp.Or(root.get("resources.minCpu").quantity(), "500m"))
	c.values.set("resources.requests.memory", cmp.Or(root.get("resources.minMemory").quantity(), "1Gi"))
	c.values.set("resources.limits.memory", cmp.Or(root.get("resources.maxMemory").quantity(), "2Gi"))
	if members, etcd := root.get("multiZone").enabled(), root.get("etcd.multiZone").enabled(); members || etcd {
		c.values.set("zones.spread", "required")
		if members != etcd {
			root.get("multiZone").note(Changed, "zones.spread applies to both the members and etcd")
		}
	}
	c.controlPlaneUser(root.get("postgres"))
	c.controlPlaneVolume(root.get("volumeset"))
	c.controlPlaneAccess(root.get("internal_access"))

	etcdReplicas := root.get("etcd.replicas")
	etcdSize := etcdReplicas.number(1, 3)
	if etcdSize > 0 && !slices.Contains([]int{1, 3, 5, 7}, etcdSize) {
		etcdReplicas.failWithRemedy("1, 3, 5 or 7", "use 3, or 5 to tolerate the loss of two etcd members")
	}
	c.values.set("etcd.replicas", etcdSize)
	c.values.set("etcd.persistence.size", gibibytes(root.get("etcd.volumeset.capacity"), 10))
	c.values.set("etcd.resources", sizes(root.get("etcd.resources"), "500m", "512Mi"))
	root.get("etcd.internal_access").drop(Changed, "only the members can connect to etcd")

	proxy := root.get("proxy")
	if enabled := proxy.get("enabled"); enabled.present() && !enabled.enabled() {
		c.values.set("proxy.enabled", false)
		proxy.take()
	} else {
		least := proxy.get("minReplicas").number(1, 2)
		c.values.set("proxy.replicas", least)
		if most := proxy.get("maxReplicas").number(least, 0); most > least {
			c.values.set("proxy.maxReplicas", most)
		}
		c.values.set("proxy.resources", sizes(proxy.get("resources"), "100m", "128Mi"))
	}
	c.controlPlaneBackup(root.get("backup"))
	return map[string]string{
		"resources.maxCpu":     noCPULimit,
		"proxy.image":          "HAProxy is part of pgha's image",
		"backup.logical.image": "pg_dump is part of pgha's image",
	}
}

func gibibytes(f field, fallback int) string { return fmt.Sprintf("%dGi", f.number(1, fallback)) }

// sizes translates the template's cpu and memory.
func sizes(f field, cpu, memory string) values {
	out := values{}
	out.set("requests.cpu", cmp.Or(f.get("cpu").quantity(), cpu))
	out.set("limits.memory", cmp.Or(f.get("memory").quantity(), memory))
	return out
}

// controlPlaneUser makes the template's superuser the owner of the database, because applications log in with that name
// and pgha's superuser cannot log in from other pods.
func (c *converter) controlPlaneUser(f field) {
	user, password := f.get("username"), f.get("password")
	name, database := cmp.Or(user.text(), "username"), cmp.Or(f.get("database").text(), "test")
	c.values.set("database", database)
	if password.take(); name == "postgres" {
		user.note(Action, "the superuser cannot log in from other pods; applications use admin from the Secret RELEASE-pgha-credentials")
		return
	}
	if c.addRole(user, name, nil) != nil {
		c.addDatabase(database).set("owner", name)
		user.note(Changed, "the role owns the database and is not a superuser")
		password.note(Action,
			"a new password is generated; applications read it from the Secret RELEASE-pgha-role-NAME")
	}
}

func (c *converter) controlPlaneVolume(f field) {
	capacity := f.get("capacity")
	c.values.set("persistence.size", gibibytes(capacity, 10))
	scaling := f.get("autoscaling")
	if !scaling.get("enabled").enabled() {
		scaling.take()
		return
	}
	maxCapacity, minFree := scaling.get("maxCapacity"), scaling.get("minFreePercentage")
	size := capacity.number(1, 10)
	limit := maxCapacity.number(1, 100)
	percentage := minFree.number(1, 10)
	switch {
	case limit < 1 || limit >= size: // number has reported a limit below 1
	case maxCapacity.present():
		maxCapacity.failWithRemedy(fmt.Sprintf("at least the capacity (%d)", size), "raise it, or disable autoscaling")
	default:
		capacity.failWithRemedy(fmt.Sprintf("at most the default maxCapacity (%d)", limit),
			"set autoscaling.maxCapacity")
	}
	if percentage > 99 {
		minFree.failWithRemedy("a percentage from 1 to 99", "use 10 to grow the volume when it is 90% full")
	}
	c.values.set("persistence.autoscaling", values{
		"enabled": true, "maxCapacity": gibibytes(maxCapacity, limit),
		"minFreePercentage": percentage, "scalingFactor": scalingFactor(scaling.get("scalingFactor")),
	})
}

// scalingFactor returns the factor by which a volume grows. The bounds are those of the chart's schema.
func scalingFactor(f field) float64 {
	factor, err := strconv.ParseFloat(cmp.Or(f.text(), "1.2"), 64)
	if valid := err == nil && factor >= 1.01 && factor <= 10; !valid {
		f.failWithRemedy("a number from 1.01 to 10", "use 1.2 to grow the volume by 20% at a time")
	}
	return factor
}

var workloadLink = lazy.Regexp(`^//gvc/([^/]+)/workload/([^/]+)$`)

// controlPlaneAccess translates who may connect. A GVC corresponds to a namespace.
func (c *converter) controlPlaneAccess(f field) {
	kind, workloads := f.get("type").oneOf("same-gvc", "same-org", "workload-list"), f.get("workloads")
	var peers []any
	for _, item := range workloads.items() {
		link := workloadLink().FindStringSubmatch(item.text())
		if link == nil {
			item.fail("//gvc/GVC/workload/NAME")
			continue
		}
		peers = append(peers, map[string]any{
			"namespaceSelector": namespaceSelector(link[1]),
			"podSelector":       map[string]any{"matchLabels": map[string]any{"app": link[2]}},
		})
	}
	switch {
	case kind == "same-org":
		c.values.set("access.from", "cluster")
		return
	case len(peers) == 0 && kind == "workload-list":
		workloads.fail("at least one workload")
	case len(peers) == 0:
		c.values.set("access.from", "namespace")
		return
	case kind == "same-gvc":
		peers = append(peers, map[string]any{"podSelector": map[string]any{}})
	}
	c.values.set("access.from", peers)
	workloads.note(Action,
		"check access.from, which expects each GVC as a namespace and each workload's name in the label app")
}

func (c *converter) controlPlaneBackup(f field) {
	if !f.get("enabled").enabled() {
		f.take()
		return
	}
	if given := f.get("resources"); given.present() {
		c.values.set("backupResources.limits.cpu", given.get("cpu").quantity())
		c.values.set("backupResources.limits.memory", given.get("memory").quantity())
		given.note(Changed, "these limit the container \"backup\" of each member; a large database needs more")
	}
	mode, provider := f.get("mode"), f.get("provider").oneOf("aws", "gcp")
	cloud := f.get(provider)
	name, prefix := cloud.get("bucket").required(), cmp.Or(cloud.get("prefix").text(), "postgres/backups")
	storage := "gcs"
	bucket := values{"bucket": name}
	location := url.URL{Scheme: "gs", Host: name, Path: path.Join("/", prefix)}
	if provider == "aws" {
		region := cmp.Or(cloud.get("region").text(), "us-east-1")
		storage = "s3"
		bucket = s3Bucket(name, region)
		location.Scheme = "s3"
		location.RawQuery = "region=" + url.QueryEscape(region)
	}
	if mode.oneOf("logical", "wal-g") == "logical" {
		c.values.set("backup.logical", values{
			"to":       location.String(),
			"schedule": cmp.Or(f.get("logical.schedule").text(), "0 2 * * *"),
		})
		mode.note(Changed, "pgha keeps the dumps of 7 days; set backup.logical.keep")
		f.get("walg").take()
	} else {
		const keep = 7
		schedule := fmt.Sprintf("@every %ds", f.get("walg.intervalSeconds").number(60, 21600))
		backup := repository(storage, bucket, prefix, schedule, keep)
		if provider == "aws" {
			backup.set("pgbackrest.global.repo1-s3-key-type", "web-id")
		}
		c.values.set("backup", backup)
		mode.note(Changed, "pgBackRest replaces WAL-G, cannot read its backups, and keeps %d full backups", keep)
		f.get("logical").take()
	}
	cloud.note(Action,
		"give the members access to the bucket with serviceAccount.annotations; see docs/how-to/kubernetes-backups.md")
	f.get("aws").take()
	f.get("gcp").take()
}
