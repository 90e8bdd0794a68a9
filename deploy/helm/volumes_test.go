//go:build kube

package helm_test

import (
	"fmt"
	"net/http"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// This test is not parallel, because it changes the default StorageClass. The cluster's volumes are static, have 100Gi
// and cannot really grow, so the test ends with the requests that a storage driver would act on.
func TestKubeVolumes_GrowWithoutRestart(t *testing.T) {
	r := newRelease(t, "growth")
	const values = "{persistence: {size: %s}, " +
		"walPersistence: {enabled: true, autoscaling: {enabled: true, maxCapacity: 500Gi, minFreePercentage: %v}}}"
	r.install(fmt.Sprintf(values, "10Gi", 0.001))
	r.waitHealthy(3)
	started := func() (all string) {
		for _, p := range r.pods("member") {
			all += r.must(r.psql(&p, "SELECT pg_postmaster_start_time()"))
		}
		return all
	}
	before := started()
	r.waitForEvent(fullName+"-0", `claim wal-`+fullName+`-0 cannot grow to 120Gi: its storage class "local" does not allow`)
	r.install(fmt.Sprintf(values, "150Gi", 0.001))
	r.waitForEvent(fullName+"-1", `claim data-`+fullName+`-1 cannot grow to 150Gi`)
	r.checkDryRun(fmt.Sprintf(values, "10Gi", 0.001), "") // the way back, as long as no claim has grown

	allowExpansion := func(on bool) {
		r.kubectl("patch", "storageclass", "local", "--patch", fmt.Sprintf(`{"allowVolumeExpansion": %t}`, on))
	}
	allowExpansion(true)
	defer allowExpansion(false)
	r.waitForClaims("data", "150Gi")
	r.checkDryRun(fmt.Sprintf(values, "100Gi", 0.001), `persistence.size="100Gi": volumes cannot shrink; the claims have 150Gi`)

	r.install(fmt.Sprintf(values, "150Gi", 99.999)) // any file system has less free space than that
	r.waitForClaims("wal", "120Gi")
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

func (r *release) waitForClaims(template, size string) {
	r.t.Helper()
	r.waitFor("the claims "+template+" to request "+size, func() error {
		for _, p := range r.pods("member") {
			var claim corev1.PersistentVolumeClaim
			r.get("persistentvolumeclaims/"+template+"-"+p.Name, &claim)
			if got := claim.Spec.Resources.Requests.Storage().String(); got != size {
				return fmt.Errorf("%s requests %s", claim.Name, got)
			}
		}
		return nil
	})
}
