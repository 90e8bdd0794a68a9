//go:build kube

package kube_test

import (
	"fmt"
	"strings"
	"testing"
)

// sharedNode has two members on one node and a third on another. All have one zone tag, so only the node sets them apart.
const sharedNode = `replicas: 2
tags: {zone: same}
nodeSelector: {topology.kubernetes.io/zone: zone1}
instances: [{name: apart, nodeSelector: {topology.kubernetes.io/zone: zone2}}]
`

// This test is not parallel, because it cuts the power of a node.
func TestKubeSharedNode_LossLosesNoCommit(t *testing.T) {
	nightly(t)
	const apart = fullName + "-apart-0"
	r := newRelease(t, "shared")
	r.install(sharedNode + withoutEtcd + withoutProxy)
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.switchTo(fullName + "-0")
	old := r.primary()
	r.waitForQuery("SHOW synchronous_standby_names", `ANY 1 ("`+apart+`")`)
	r.waitForOutput("Quorum Standby", "list")
	report := fmt.Sprintf("%s-0, %[1]s-1 share the Kubernetes node %s", fullName, old.Spec.NodeName)
	r.waitForOutput(report, "list")
	if out, err := r.exec(old, "pghactl", "doctor"); !strings.Contains(fmt.Sprint(out, err), report) {
		t.Errorf("doctor does not report the node: %s %v", out, err)
	}

	w.measure("power of the shared node cut", func() {
		r.must(r.run("", kubeScript, "off", nodeNumber(old)))
		defer func() { r.must(r.run("", kubeScript, "on", nodeNumber(old))) }()
		// Its commits then block until a standby is back, so it does not get the primary's label yet.
		r.waitFor("the promotion of "+apart, func() error {
			if out, err := r.psql(r.pod(apart), "SELECT pg_is_in_recovery()"); out != "f" {
				return fmt.Errorf("got %q: %w", out, err)
			}
			return nil
		})
	})
	w.verify()
}
