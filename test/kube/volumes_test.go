//go:build kube

package kube_test

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// The mount points of a member's volumes, by the name of their claim template.
const dataMount, walMount = "/var/lib/postgresql/data", "/var/lib/postgresql/wal"

// Two pods without etcd keep the number of loop devices small.
func TestKubeVolumes_GrowWithoutRestart(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "growth")
	disks := r.newLoopStorage()
	disks.add("data-"+fullName, 2, "400Mi")
	disks.add("wal-"+fullName, 2, "1Gi")
	values := func(size string, minFree float64) string {
		return "replicas: 2\n" + withoutEtcd + withoutProxy + fmt.Sprintf(`
persistence: {storageClass: %[1]s, size: %s}
walPersistence: {enabled: true, storageClass: %[1]s, size: 1Gi,
  autoscaling: {enabled: true, maxCapacity: 4Gi, scalingFactor: 2, minFreePercentage: %[3]v}}`, disks.class, size, minFree)
	}
	r.install(values("400Mi", 10))
	r.waitHealthy(2)
	started := func() (all string) {
		for _, p := range r.pods("member") {
			all += r.must(r.psql(&p, "SELECT pg_postmaster_start_time()"))
		}
		return all
	}
	before, primary := started(), r.primary()
	r.waitForQuery("SHOW max_wal_size", "256MB")

	// Unlogged tables fill neither the WAL volume nor the standby.
	fill := func(table string, mebibytes int64) error {
		_, err := r.psql(primary, fmt.Sprintf("CREATE UNLOGGED TABLE %s AS SELECT generate_series(1, %d), repeat('x', 1000)",
			table, mebibytes*128*7)) // a page holds seven rows
		return err
	}
	r.must("", fill("ballast", r.df(primary, dataMount, "avail")>>20-45))
	if err := fill("more", 100); err == nil || !strings.Contains(err.Error(), "No space left on device") {
		t.Fatalf("100 MiB on a volume with 45 MiB free: got the error %v", err)
	}

	r.waitForEvent(fullName+"-0", `claim wal-`+fullName+`-0 cannot grow to 2Gi: its storage class "`+disks.class+`" does not allow`)
	r.install(values("800Mi", 10))
	r.waitForEvent(fullName+"-1", `claim data-`+fullName+`-1 cannot grow to 800Mi`)
	r.checkDryRun(values("400Mi", 10), "") // the way back, as long as no claim has grown

	r.kubectl("patch", "storageclass", disks.class, "--patch", `{"allowVolumeExpansion": true}`)
	disks.expand("data", dataMount, "800Mi")
	r.checkDryRun(values("600Mi", 10), `persistence.size="600Mi": volumes cannot shrink; the claims have 800Mi`)
	r.waitForProblem(primary, "volume_growth_failed", false)
	r.must("", fill("more", 100))

	r.install(values("800Mi", 99.999)) // any file system has less free space than that
	disks.expand("wal", walMount, "2Gi")
	disks.expand("wal", walMount, "4Gi")
	for _, p := range r.pods("member") {
		r.waitForProblem(&p, "volume_at_limit", true)
		r.waitFor("max_wal_size of "+p.Name, func() error {
			if got, err := r.psql(&p, "SHOW max_wal_size"); got != "384MB" { // a tenth, rounded down to 64 MB
				return fmt.Errorf("got %q: %w", got, err)
			}
			return nil
		})
	}
	r.install(values("800Mi", 10))
	r.waitForProblem(primary, "volume_", false)
	if now := started(); now != before {
		t.Errorf("PostgreSQL was restarted: start times %s, were %s", now, before)
	}

	token, claims := r.kubectl("create", "token", fullName), r.path("persistentvolumeclaims")
	for _, request := range [][2]string{
		{http.MethodGet, claims},
		{http.MethodDelete, claims + "/data-" + fullName + "-0"},
		{http.MethodPatch, claims + "/data-" + fullName + "-etcd-0"},
	} {
		if code, body, err := r.api.request(token, request[0], request[1], "{}"); code != http.StatusForbidden {
			t.Errorf("%s: got %d: %s %v", request, code, body, err)
		}
	}
}

// df returns a column of df, in bytes, for a mount point in a pod.
func (r *release) df(p *corev1.Pod, mount, column string) int64 {
	r.t.Helper()
	fields := strings.Fields(r.must(r.exec(p, "df", "--block-size=1", "--output="+column, mount)))
	n, err := strconv.ParseInt(fields[len(fields)-1], 10, 64)
	r.must("", err)
	return n
}

// waitForProblem waits until a member reports a problem whose code begins with prefix, or until it reports none.
func (r *release) waitForProblem(p *corev1.Pod, prefix string, want bool) {
	r.t.Helper()
	r.waitFor(fmt.Sprintf("the problem %s of %s to be %t", prefix, p.Name, want), func() error {
		var status struct {
			Loop struct{ Problems []struct{ Code string } }
		}
		if err := localRequest(p, http.MethodGet, "http://127.0.0.1:8008/pgha/status", "", &status); err != nil {
			return err
		}
		if codes := fmt.Sprint(status.Loop.Problems); strings.Contains(codes, "{"+prefix) != want {
			return fmt.Errorf("the problems are %s", codes)
		}
		return nil
	})
}
