//go:build kube

package kube_test

import (
	"fmt"
	"strings"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"
)

// smallCluster is the part of a flow-style values file for one member without other pods.
const smallCluster = `image: {repository: localhost/pgha, tag: latest}, replicas: 1, store: {type: kubernetes},
  proxy: {enabled: false}, resources: {requests: {cpu: 100m}, limits: {memory: 512Mi}}`

func TestKubeParentChart_ClustersAreSeparate(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "parent")
	// The two clusters share the CPU of one test, and each Service has one possible endpoint.
	const cluster = "{" + smallCluster + ", credentials: {admin: same}}"
	r.must(r.tryHelm("{orders: "+cluster+", users: "+cluster+"}", "install", "pg", parentChart(t), "--values", "-"))
	login := func(service string) (string, error) {
		uri := "postgresql://admin:same@" + service + "/app?connect_timeout=5"
		return r.tryKubectl("exec", "pg-orders-0", "--", "psql", "-XAtwc", "SHOW cluster_name", uri)
	}
	for _, name := range []string{"pg-orders", "pg-users"} {
		r.waitFor("a login through "+name, func() error {
			out, err := login(name)
			if err == nil && strings.TrimSpace(out) != r.name+"."+name {
				t.Fatalf("Service %s leads to cluster %s", name, out)
			}
			return err
		})
	}
	var slices discoveryv1.EndpointSliceList
	r.must("", r.api.get("/apis/discovery.k8s.io/v1/namespaces/"+r.name+"/endpointslices", &slices))
	endpoints := 0
	for _, slice := range slices.Items {
		for _, e := range slice.Endpoints {
			endpoints++
			if e.TargetRef.Name != slice.Labels["pgha/cluster"]+"-0" {
				t.Errorf("Service %s has the endpoint %s", slice.Labels[discoveryv1.LabelServiceName], e.TargetRef.Name)
			}
		}
	}
	if endpoints < 4 {
		t.Errorf("found only %d endpoints", endpoints)
	}

	// The NetworkPolicies admit only a cluster's own members to the agents' port.
	for _, target := range []string{"pg-orders-0", "pg-users-0"} {
		connect := fmt.Sprintf(": </dev/tcp/%s/8008", r.pod(target).Status.PodIP)
		if _, err := r.exec(r.pod("pg-orders-0"), "timeout", "5", "bash", "-c", connect); (err == nil) != (target == "pg-orders-0") {
			t.Errorf("connection from pg-orders-0 to the agent of %s: %v", target, err)
		}
	}
	kept := r.kubectl("get", "pvc,secret,lease", "--selector", "pgha/cluster=pg-users", "--output", "name")
	if strings.Contains(kept, "orders") || !strings.Contains(kept, "data-pg-users-0") || !strings.Contains(kept, "lease.") {
		t.Errorf("the documented removal of pg-users would delete:\n%s", kept)
	}
}

// The test sets the IDs as OpenShift's admission does. Unlike CRI-O, containerd does not add them to /etc/passwd.
func TestKubeUser_AssignedByPlatform(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "uid")
	const uid, field = "1000680000", "runAsNonRoot: true\n"
	manifests := r.template("user: {uid: null}\n" + addPooler)
	manifests = strings.ReplaceAll(manifests, field, field+"        runAsUser: "+uid+"\n        fsGroup: "+uid+"\n")
	r.must(r.run(manifests, "kubectl", "apply", "--filename", "-")) // the manifests name their namespace
	r.waitHealthy(3)
	if got := r.must(r.exec(r.primary(), "id", "-u")); got != uid {
		t.Errorf("PostgreSQL runs as user %s", got)
	}
	uri := "postgresql://admin:" + r.secretKey(fullName+"-credentials", "admin") + "@" + fullName + "-pooler/app"
	r.waitFor("a login through the pooler", func() error {
		_, err := r.exec(r.primary(), "psql", "-XAtwc", "SELECT 1", uri)
		return err
	})
}
