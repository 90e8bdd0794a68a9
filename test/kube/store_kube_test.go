//go:build kube

package kube_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// runQuickStart runs the command of the quick start that begins with prefix, followed by flags.
func (r *release) runQuickStart(prefix, flags string) string {
	r.t.Helper()
	for line := range strings.SplitSeq(readFile(r.t, "../../docs/getting-started/kubernetes.md"), "\n") {
		if program, arguments, _ := strings.Cut(line, " "); strings.HasPrefix(line, prefix) {
			script := fmt.Sprintf("cd ../..; REGISTRY=localhost; %s --namespace %s %s %s", program, r.name, arguments, flags)
			return r.must(r.run("", "sh", "-ec", script))
		}
	}
	r.t.Fatalf("the quick start has no command %q", prefix)
	return ""
}

// followQuickStart installs the guide's cluster, tries its failover and removes it.
func (r *release) followQuickStart() {
	r.t.Helper()
	r.runQuickStart("helm install", "--set image.tag=latest") // the tag on the nodes
	r.runQuickStart("kubectl wait", "")
	r.t.Log(r.runQuickStart("kubectl exec", ""))
	pods := r.pods("")
	if len(pods) != 3 {
		r.t.Errorf("the release has %d pods", len(pods))
	}
	// The guide promises to survive the loss of a node. A mere preference usually spreads the pods too.
	for _, pod := range pods {
		if len(pod.Spec.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution) == 0 {
			r.t.Errorf("%s may share a node with another member", pod.Name)
		}
	}
	r.runQuickStart("helm test", "")
	r.waitForQuorumMode()
	old, w := r.primary(), r.startWriter(fullName, defaultWriteTimeout)
	r.waitFor("the version on the primary's pod", func() error {
		if _, found := r.primary().Annotations["pgha/postgres-version"]; !found {
			return errors.New("no annotation")
		}
		return nil
	})
	_, err := r.tryHelm("", "upgrade", "pg", chartDir, "--reuse-values", "--set", "postgresVersion=14")
	if !strings.Contains(fmt.Sprint(err), "a downgrade is not possible") {
		r.t.Fatalf("an older postgresVersion: got the error %v", err)
	}
	w.measure("primary deleted", func() { r.runQuickStart("kubectl delete pod", ""); r.waitForNewPrimary(old) })
	r.waitHealthy(3)
	w.verify()
	r.uninstall()
	r.kubectl("delete", "pvc,secret,lease", "--selector", "pgha/cluster="+fullName)
}

func TestKubeStore_TwoPodsFailOverWithoutEtcd(t *testing.T) {
	nightly(t)
	t.Parallel()
	r := newRelease(t, "store")
	r.followQuickStart()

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
