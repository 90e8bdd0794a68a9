//go:build kube

package kube_test

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// unschedulable keeps a release's pods Pending, for tests that need only the API server.
const unschedulable = "--set-string=nodeSelector.scheduled=never"

// Every example can be installed by a user who is only an administrator of the namespace.
func TestKubeInstall_AcceptsAllExamples(t *testing.T) {
	nightly(t)
	t.Parallel()
	for name, values := range examples(t) {
		t.Run(name, func(t *testing.T) {
			n := newNamespace(t, strings.ReplaceAll(name, " ", "-"))
			n.kubectl("create", "rolebinding", "owner", "--clusterrole=admin", "--user=owner")
			all := objects(t, values)
			for _, p := range podTemplates(all) {
				if class := p.Spec.PriorityClassName; class != "" {
					n.apply(fmt.Sprintf(`{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: %q}, value: 1}`, class))
					break
				}
			}
			n.must(n.tryHelm(values, "install", "pg", chartDir, "--kube-as-user=owner", unschedulable, "--values", "-"))
			// Pod Security admits any StatefulSet and checks its pods when they are created.
			for _, o := range all {
				set, ok := o.(*appsv1.StatefulSet)
				switch {
				case !ok:
				case len(set.Spec.Template.Spec.Containers[0].SecurityContext.Capabilities.Add) > 0: // fence.network
					n.waitForEvent(set.Name, "violates PodSecurity")
				default:
					n.waitFor("a pod of "+set.Name, func() error { return n.api.get(n.path("pods/"+set.Name+"-0"), new(any)) })
				}
			}
		})
	}
}

// checkDryRun renders an installation or upgrade against the cluster. It expects an error that contains message, or
// success if message is empty.
func (n *namespace) checkDryRun(values, message string) {
	n.t.Helper()
	_, err := n.tryHelm(values, "upgrade", "--install", "pg", chartDir, "--dry-run=server", "--values", "-")
	if message == "" && err != nil || message != "" && (err == nil || !strings.Contains(err.Error(), message)) {
		n.t.Errorf("%s: got error %v, want %q", values, err, message)
	}
}

// Kubernetes also rejects these changes, but only after Helm has applied the release's other objects.
func TestKubeUpgrade_RejectsVolumeChanges(t *testing.T) {
	nightly(t)
	t.Parallel()
	const installed = "{persistence: {size: 10Gi, storageClass: fast}, " +
		"walPersistence: {enabled: true, size: 1536Mi, annotations: {a: b}}, " +
		"backupStorage: {volume: {enabled: true, storageClass: fast}}}"
	const was = ": the release was installed with "
	n := newNamespace(t, "volumes")
	// Claims without a volume could be replaced.
	for _, name := range []string{"data-" + fullName + "-0", "wal-" + fullName + "-0"} {
		n.apply(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: ` + name + `}, spec: {volumeName: absent,
			accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`)
	}
	n.must(n.tryHelm(installed, "install", "pg", chartDir, unschedulable, "--values", "-"))
	for _, tt := range []struct{ values, message string }{
		{installed, ""},
		{"{persistence: {size: 10240Mi, storageClass: fast}, walPersistence: {enabled: true, size: 1.5Gi, annotations: {a: b}}, replicas: 5}", ""},
		{"{persistence: {size: 20Gi, storageClass: fast}, walPersistence: {enabled: true, size: 2Gi, annotations: {a: b}}}", ""},
		{"{persistence: {size: 9Gi, storageClass: fast}}", `persistence.size="9Gi"` + was + "10Gi"},
		{"{walPersistence: {enabled: true, size: 1Gi}}", `walPersistence.size="1Gi"` + was + "1536Mi"},
		{"{walPersistence: {enabled: true, size: 2Gi}}", `persistence.storageClass=""` + was + `fast; keep that, or follow "Move`},
		{"{persistence: {storageClass: fast}}", "walPersistence.enabled=false" + was + "a different value"},
		{"{persistence: {name: pgdata}}", `persistence.name="pgdata"` + was + "a different value"},
		{"{persistence: {accessModes: [ReadWriteOncePod]}}", `persistence.accessModes=["ReadWriteOncePod"]` + was + `["ReadWriteOnce"]`},
		{"{persistence: {annotations: {a: b}}}", `persistence.annotations={"a":"b"}` + was + "{}"},
		{"{walPersistence: {enabled: true}}", `walPersistence.annotations={}` + was + `{"a":"b"}`},
		{"{etcd: {persistence: {annotations: {a: b}}}}", `etcd.persistence.annotations={"a":"b"}` + was + "{}"},
		{"{backupStorage: {volume: {enabled: true, size: 1Gi}}}", `backupStorage.volume.size="1Gi": the claim has 50Gi`},
		{"{backupStorage: {volume: {enabled: true, storageClass: slow}}}", `storageClass="slow": the claim has fast`},
		{"{backupStorage: {volume: {enabled: true, accessModes: [ReadWriteOnce]}}}", `the claim has ["ReadWriteMany"]`},
		{"{etcd: {persistence: {size: 3Gi}}}", `etcd.persistence.size="3Gi"` + was + "2Gi"},
	} {
		n.checkDryRun(tt.values, tt.message)
	}
	// This is the documented way to change a claim template.
	n.kubectl("delete", "statefulset", fullName, "--cascade=orphan")
	n.checkDryRun("{persistence: {size: 20Gi}}", "")
}

func TestKubeInstall_ReportsMissingSecretKeys(t *testing.T) {
	nightly(t)
	t.Parallel()
	const missing = ": the Secret is missing required keys: "
	n := newNamespace(t, "secrets")
	n.apply(`{apiVersion: v1, kind: List, items: [
		{apiVersion: v1, kind: Secret, metadata: {name: mine}, stringData: {password: x}},
		{apiVersion: v1, kind: Secret, metadata: {name: complete}, stringData: {superuser: x}},
		{apiVersion: v1, kind: Secret, metadata: {name: cert}, stringData: {tls.crt: x, tls.key: x, ca.crt: ""}},
		{apiVersion: v1, kind: Secret, metadata: {name: empty}}]}`)
	for _, tt := range []struct{ values, message string }{
		{"credentials: {existingSecret: mine}", `credentials.existingSecret="mine"` + missing + "superuser\n"},
		{"credentials: {existingSecret: complete}", ""},
		{"credentials: {existingSecret: created-later}", ""},
		{"tls: {existingSecret: cert}", ""},
		{"tls: {clusterSecret: empty}", `tls.clusterSecret="empty"` + missing + "secret, ca.crt\n"},
		{"tls: {existingSecret: cert, internal: true}", `tls.existingSecret="cert"` + missing + "ca.crt\n"},
		{"etcd: {hosts: ['a:2379'], tlsSecret: empty}", `etcd.tlsSecret="empty"` + missing + "ca.crt, tls.crt, tls.key\n"},
	} {
		n.checkDryRun(tt.values, tt.message)
	}
}

// checkAgentPermissions checks the limits of the agents' Role, and that the API server accepts an Event of the maximum
// length. The running agents exercise the other permissions.
func (r *release) checkAgentPermissions() {
	t := r.t
	t.Helper()
	token := r.kubectl("create", "token", fullName)
	sets := "/apis/apps/v1/namespaces/" + r.name + "/statefulsets/"
	for _, tt := range []struct {
		method, path string
		want         int
	}{
		{http.MethodPatch, r.path("pods/pg-pgha-proxy-0"), http.StatusOK},
		{http.MethodGet, sets + "pg-pgha-etcd", http.StatusOK},
		{http.MethodDelete, r.path("pods/pg-pgha-proxy-0"), http.StatusForbidden},
		{http.MethodPatch, r.path("pods/pg-pgha-etcd-0"), http.StatusForbidden},
		{http.MethodGet, r.path("pods"), http.StatusForbidden},
		{http.MethodPatch, sets + "pg-pgha", http.StatusForbidden},
		{http.MethodGet, r.path("secrets"), http.StatusForbidden},
		{http.MethodGet, r.path("secrets/another"), http.StatusForbidden},
	} {
		if code, body, err := r.api.request(token, tt.method, tt.path, "{}"); code != tt.want {
			t.Errorf("%s %s: got %d, want %d: %s %v", tt.method, tt.path, code, tt.want, body, err)
		}
	}

	account := t.TempDir()
	for name, text := range map[string]string{"token": token, "ca.crt": string(r.api.ca), "namespace": r.name} {
		r.must("", os.WriteFile(filepath.Join(account, name), []byte(text), 0o600))
	}
	server, err := url.Parse(r.api.url)
	r.must("", err)
	t.Setenv("KUBERNETES_SERVICE_HOST", server.Hostname())
	t.Setenv("KUBERNETES_SERVICE_PORT", server.Port())
	client, err := kubeclient.WithAccount(account)
	r.must("", err)
	r.must("", client.CreateEvent(t.Context(), fullName+"-0", kubeclient.ReasonProblem, strings.Repeat("no space left for »pg_wal«; ", 50)))
	r.waitForEvent(fullName+"-0", "»pg_wal«")
}
