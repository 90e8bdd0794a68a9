//go:build kube

package helm_test

import (
	"strings"
	"testing"
)

func TestKubeStore_TwoPodsFailOverWithoutEtcd(t *testing.T) {
	t.Parallel()
	r := newRelease(t, "store")
	r.install("replicas: 2\n" + withoutEtcd + withoutProxy)
	w := r.startWriter(fullName+"-primary", defaultWriteTimeout)
	r.waitHealthy(2)
	if pods := r.pods(""); len(pods) != 2 {
		t.Errorf("the release has %d pods", len(pods))
	}
	holder := func() string {
		return strings.TrimSpace(r.kubectl("get", "leases", "--output", "jsonpath={.items[*].spec.holderIdentity}"))
	}
	if got := holder(); got != r.primary().Name {
		t.Errorf("the holder of the Lease is %q", got)
	}
	first := holder()
	if got := r.kubectl("get", "leases", "--selector", "app.kubernetes.io/instance", "--output", "name"); strings.Count(got, "lease.") != 1 {
		t.Errorf("the documented uninstallation would delete these Leases: %q", got)
	}
	if got := r.must(r.exec(r.pod(first), "pghactl", "store", "get", "leader")); !strings.Contains(got, first) {
		t.Errorf("pghactl in a pod returned the leader key %q", got)
	}
	// The handover needs the gateway of the pod that is being deleted.
	r.kubectl("delete", "pod", first)
	r.waitHealthy(2)
	if holder() == first {
		t.Errorf("%s did not hand over", first)
	}
	w.waitForWrites(20)
	w.verify()

	r.freezePrimary()
	r.waitHealthy(2)
	r.startWriter(fullName+"-primary", defaultWriteTimeout).waitForWrites(20)
}
