//go:build kube

package kube_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// twoZones has two members in the first zone, and a set with one member in the second.
const twoZones = `replicas: 2
nodeSelector: {topology.kubernetes.io/zone: zone1}
proxy: {maxReplicas: 3}
instances: [{name: west, zone: zone2, tags: {nofailover: false, rack: b}}]
extraVolumes: [{name: exchange, emptyDir: {}}]
extraVolumeMounts: [{name: exchange, mountPath: /exchange}]
sidecars:
  - name: helper
    command: [sh, -c, "trap exit TERM; echo hello >/shared/greeting; sleep infinity & wait"]
    volumeMounts: [{name: exchange, mountPath: /shared}]
`

func TestKubeInstances_FormOneClusterAndSurviveShutdown(t *testing.T) {
	nightly(t)
	const west = fullName + "-west-0"
	r := newParallelRelease(t, "instances")
	r.install(twoZones)
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitFor("the autoscaler to add the second proxy", func() error {
		return r.api.get(r.path("pods/"+fullName+"-proxy-1"), new(any))
	})
	if got := r.must(r.exec(r.pod(west), "cat", "/exchange/greeting")); got != "hello" {
		t.Errorf("the sidecar's file contains %q", got)
	}
	r.waitForZones("zone1 zone1 zone2")

	r.switchTo(fullName + "-0")
	r.waitForQuery("SHOW synchronous_standby_names", `ANY 1 ("`+west+`")`)
	// The proxies and the role labels follow the primary into the other set, from where it replaces the pods of both.
	r.switchTo(west)
	w.waitForWrites(20)
	const changed = twoZones + asyncMode + "env: [{name: TZ, value: UTC}]\n"
	w.measure("both sets replaced, replication made asynchronous", func() { r.runNotes(r.install(changed), " wait ") })

	w.measure("shut down and started", func() {
		r.install(changed + "shutdown: true")
		r.kubectl("wait", "--for=delete", "pod", "--selector", "app.kubernetes.io/instance=pg", "--timeout=180s")
		r.install(changed)
	})
	w.verify()
}

// waitForZones waits until the members have published these zones, in the order of their names.
func (r *release) waitForZones(want string) {
	r.t.Helper()
	r.waitFor("the zones "+want, func() error {
		var cluster struct {
			Members []struct{ Tags struct{ Zone string } }
		}
		if err := localRequest(r.primary(), http.MethodGet, "http://127.0.0.1:8008/cluster", "", &cluster); err != nil {
			return err
		}
		var zones []string
		for _, m := range cluster.Members {
			zones = append(zones, m.Tags.Zone)
		}
		if got := strings.Join(zones, " "); got != want {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

// switchTo makes the named member the primary.
func (r *release) switchTo(name string) {
	r.t.Helper()
	r.waitFor(name+" to be the primary", func() error {
		old := r.primary()
		if old.Name == name {
			return nil
		}
		out, err := r.exec(old, "pghactl", "switchover", "--candidate", name, "--force")
		return fmt.Errorf("%s was the primary: %s %w", old.Name, out, err)
	})
	r.waitHealthy(3)
}

// waitForQuery waits until a query returns want on the primary.
func (r *release) waitForQuery(query, want string) {
	r.t.Helper()
	r.waitFor(query, func() error {
		if got, err := r.psql(r.primary(), query); got != want {
			return fmt.Errorf("got %q, want %q: %w", got, want, err)
		}
		return nil
	})
}
