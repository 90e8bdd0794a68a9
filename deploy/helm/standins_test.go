//go:build kube

package helm_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

const (
	// controlPlane is the address of the network in which the tests run. All pods can reach it.
	controlPlane = "10.180.0.1"
	// prometheus is the pod from which the tests scrape.
	prometheus = "prometheus"
)

// startBucket serves the S3 bucket example-backups from memory. It returns the addresses with TLS, which pgBackRest
// requires, and without. The credentials are in the Secrets bucket-keys, for pgBackRest, and bucket-env, for pgha-dump.
func (n *namespace) startBucket() (secure, plain string) {
	n.t.Helper()
	backend := s3mem.New()
	n.must("", backend.CreateBucket("example-backups"))
	key, cert := (&authority{t: n.t}).sign(&x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, IPAddresses: []net.IP{net.ParseIP(controlPlane)}, DNSNames: []string{controlPlane},
	})
	serve := func(start func(*httptest.Server)) string {
		listener, err := net.Listen("tcp", controlPlane+":0")
		n.must("", err)
		server := &httptest.Server{
			Listener: listener, Config: &http.Server{Handler: gofakes3.New(backend).Server(), ReadHeaderTimeout: waitTimeout},
			TLS: &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{cert.Raw}, PrivateKey: key}}},
		}
		start(server)
		n.t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
		return listener.Addr().String()
	}
	const settings = "[global]\nrepo1-s3-key=key\nrepo1-s3-key-secret=secret\nrepo1-storage-ca-file=/etc/pgbackrest/conf.d/ca.crt\n"
	n.apply(fmt.Sprintf(`{apiVersion: v1, kind: List, items: [
		{apiVersion: v1, kind: Secret, metadata: {name: bucket-keys}, stringData: {s3.conf: %q, ca.crt: %q}},
		{apiVersion: v1, kind: Secret, metadata: {name: bucket-env},
			stringData: {AWS_ACCESS_KEY_ID: key, AWS_SECRET_ACCESS_KEY: secret}}]}`,
		settings, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})))
	return serve((*httptest.Server).StartTLS), serve((*httptest.Server).Start)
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
