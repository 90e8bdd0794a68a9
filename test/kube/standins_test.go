//go:build kube

package kube_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/seaweedfs"
)

const (
	// controlPlane is the address of the network in which the tests run. All pods can reach it.
	controlPlane = "10.180.0.1"
	// prometheus is the pod from which the tests scrape.
	prometheus = "prometheus"
)

// startBucket runs an S3 server with the bucket example-backups. It returns the addresses with TLS, which pgBackRest
// requires, and without. The Secret bucket-keys has pgBackRest's keys and the CA as files. Alternatively, bucket-env has
// the keys of pgBackRest and pgha-dump as variables, and bucket-ca has only the CA.
func (n *namespace) startBucket() (secure, plain string) {
	n.t.Helper()
	server := seaweedfs.Start(n.t, seaweedfs.Options{
		Program: n.must(n.run("", "../../tools/seaweedfs.sh")),
		IP:      controlPlane, Key: "key", Secret: "secret", Bucket: "example-backups",
	})
	const trust = "[global]\nrepo1-storage-ca-file=/etc/pgbackrest/conf.d/ca.crt\n"
	n.apply(fmt.Sprintf(`{apiVersion: v1, kind: List, items: [
		{apiVersion: v1, kind: Secret, metadata: {name: bucket-keys}, stringData: {ca.crt: %[1]q, s3.conf: %[2]q}},
		{apiVersion: v1, kind: Secret, metadata: {name: bucket-ca}, stringData: {ca.crt: %[1]q, s3.conf: %[3]q}},
		{apiVersion: v1, kind: Secret, metadata: {name: bucket-env}, stringData: {
			PGBACKREST_REPO1_S3_KEY: key, PGBACKREST_REPO1_S3_KEY_SECRET: secret,
			AWS_ACCESS_KEY_ID: key, AWS_SECRET_ACCESS_KEY: secret}}]}`,
		readFile(n.t, server.Certificate), trust+"repo1-s3-key=key\nrepo1-s3-key-secret=secret\n", trust))
	return fmt.Sprint(controlPlane, ":", server.TLSPort), fmt.Sprint(controlPlane, ":", server.PlainPort)
}

// installMonitoring stands in for the Prometheus Operator. It defines the operator's resources without a schema, and
// creates the namespace "monitoring" with a pod from which the tests scrape. Both stay on the cluster.
func installMonitoring(t *testing.T) *namespace {
	t.Helper()
	api, err := loadAPIServer()
	if err != nil {
		t.Fatal(err)
	}
	n := &namespace{t: t, api: api, name: "monitoring"}
	n.apply(`{apiVersion: v1, kind: Namespace, metadata: {name: monitoring}}`)
	for _, kind := range []string{"PodMonitor", "PrometheusRule"} {
		plural := strings.ToLower(kind) + "s"
		name := plural + ".monitoring.coreos.com"
		n.apply(fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %s},
			spec: {group: monitoring.coreos.com, scope: Namespaced, names: {kind: %s, plural: %s},
				versions: [{name: v1, served: true, storage: true,
					schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, name, kind, plural))
		n.kubectl("wait", "--for=condition=Established", "crd/"+name)
	}
	n.startClient(prometheus)
	return n
}
