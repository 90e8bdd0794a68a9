package convert

import (
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/base/versions"
)

const (
	hostnameKey = "kubernetes.io/hostname"
	zoneKey     = "topology.kubernetes.io/zone"
	// maxNameLength is the chart's limit for fullnameOverride.
	maxNameLength = 45
)

// resource takes the name of a Kubernetes resource and the fields that do not describe the cluster, and returns its
// spec.
func (c *converter) resource(root field) field {
	name := root.get("metadata.name")
	c.Release = name.required()
	if len(c.Release) > maxNameLength {
		name.note(Action, "the chart allows %d characters; shorten fullnameOverride", maxNameLength)
	}
	c.values.set("fullnameOverride", c.Release)
	c.namespace, _ = root.get(namespaceField).value.(string)
	root.get(namespaceField).drop(Action, "pass this namespace to helm install with --namespace")
	// Kubernetes and kubectl maintain these fields.
	for _, key := range []string{
		"apiVersion", "kind", "status", "metadata.uid", "metadata.resourceVersion", "metadata.generation",
		"metadata.creationTimestamp", "metadata.managedFields", "metadata.finalizers",
	} {
		root.get(key).take()
	}
	root.get("metadata.annotations").child("kubectl.kubernetes.io/last-applied-configuration").take()
	return root.get("spec")
}

// image reports that the source's image cannot be used, and records the major version that selects pgha's.
func (c *converter) image(image, version field) {
	image.take()
	var major int
	if _, err := fmt.Sscanf(version.text(), "%d", &major); err != nil {
		version.fail("a major version of PostgreSQL")
		return
	}
	if major < versions.OldestPostgreSQL {
		version.note(Action, "pgha needs PostgreSQL %d or later; move the data with pg_dump", versions.OldestPostgreSQL)
		imageOfUnknownVersion(image)
		return
	}
	c.values.set("postgresVersion", major)
	image.note(Action, "run make images REGISTRY=... PG=%d, and set image.repository to REGISTRY/pgha", major)
}

// imageOfUnknownVersion is like image for a source that does not state its version. An image's name is no evidence:
// Spilo contains several versions, and a postgresVersion above that of the data starts an upgrade.
func imageOfUnknownVersion(image field) {
	image.take()
	image.note(Action, "set postgresVersion to the major version of your data (%d or later), run make images "+
		"REGISTRY=... PG=VERSION, and set image.repository to REGISTRY/pgha", versions.OldestPostgreSQL)
}

// resources translates a container's requests and limits.
func resources(f field) values {
	out := values{}
	out.set("requests.cpu", f.get("requests.cpu").quantity())
	out.set("limits.cpu", f.get("limits.cpu").quantity())
	request, limit := f.get("requests.memory").quantity(), f.get("limits.memory").quantity()
	if request != "" && limit == "" { // the chart's default limit could be below the request
		limit = request
		f.note(Changed, "the memory request is also the limit")
	}
	out.set("requests.memory", request)
	out.set("limits.memory", limit)
	return out
}

const noCPULimit = "members get no CPU limit, because throttling would also delay the fencer"

// memberResources is like resources for the containers that run PostgreSQL.
func memberResources(f field) values {
	f.get("limits.cpu").drop(Dropped, noCPULimit)
	out := resources(f)
	if out["limits"] == nil {
		f.note(Action, "no memory limit is given; check that the chart's resources.limits.memory covers shared_buffers")
	}
	return out
}

// antiAffinity returns "required", "preferred" or "" for the rules that spread pods by a topology key. The rules cannot
// be copied, because they select the labels of the old pods.
func antiAffinity(affinity field, topologyKey string) (strength string) {
	for _, kind := range []struct{ strength, term string }{{"preferred", "podAffinityTerm."}, {"required", ""}} {
		for _, rule := range affinity.get("podAntiAffinity." + kind.strength +
			"DuringSchedulingIgnoredDuringExecution").items() {
			if rule.value != nil && rule.get(kind.term+"topologyKey").value == topologyKey {
				strength = kind.strength
				rule.take()
			} else {
				delete(rule.c.visited, rule.path) // report the rule as a whole
			}
		}
	}
	return strength
}

// nodeAffinity returns the chart's affinity for a node affinity, or nil if there is none. That value replaces the
// chart's anti-affinity, so it includes one of the given strength.
func (c *converter) nodeAffinity(f field, strength string) values {
	nodes := f.mapping()
	if len(nodes) == 0 {
		return nil
	}
	f.note(Changed,
		"applies to the members only, and replaces their spread across zones; use nodeSelector for all pods")
	term := map[string]any{"topologyKey": hostnameKey, "labelSelector": map[string]any{"matchLabels": map[string]any{
		"pgha/cluster": c.Release, "app.kubernetes.io/component": "member",
	}}}
	out := values{"nodeAffinity": nodes}
	if strength == "required" {
		out.set("podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution", []any{term})
	} else {
		out.set("podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution",
			[]any{map[string]any{"weight": 100, "podAffinityTerm": term}})
	}
	return out
}

// sidecars translates additional containers.
func (c *converter) sidecars(f field) {
	if list := f.list(); len(list) > 0 {
		c.values.set("sidecars", list)
		f.note(Action,
			"check the containers: the operator's variables, volume names and sockets do not exist in pgha's pods")
	}
}

// standbyCredentials names the Secret that a standby cluster needs.
func (c *converter) standbyCredentials(f field) {
	name := c.Release + "-source-credentials"
	c.values.set("standby.enabled", true)
	c.values.set("credentials.existingSecret", name)
	f.note(Action, "create the Secret %s with the source's passwords in the keys superuser and standby; "+
		"see docs/how-to/migrate-deployments.md", name)
}

// repository returns a pgBackRest section with one bucket, which the members reach with their workload identity.
func repository(storage string, bucket values, prefix, schedule string, keep int) values {
	out := values{}
	out.set("pgbackrest.repos", []any{map[string]any{
		"name": "repo1", storage: map[string]any(bucket), "schedules": map[string]any{"full": schedule},
	}})
	out.set("pgbackrest.global", map[string]any{
		"repo1-path":           "/" + strings.TrimPrefix(strings.Trim(prefix, "/")+"/pgbackrest", "/"),
		"repo1-retention-full": keep, "repo1-" + storage + "-key-type": "auto",
	})
	return out
}

func s3Bucket(name, region string) values {
	return values{"bucket": name, "region": region, "endpoint": "s3." + region + ".amazonaws.com"}
}
