//go:build kube

package kube_test

import (
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// secretData returns the data of the named Secrets.
func (r *release) secretData(names []string) (map[string]map[string][]byte, error) {
	all := map[string]map[string][]byte{}
	for _, name := range names {
		var secret corev1.Secret
		if err := r.api.get(r.path("secrets/"+name), &secret); err != nil {
			return nil, err
		}
		all[name] = secret.Data
	}
	return all, nil
}

func TestKubeSecrets_SurviveReplacementAndDeletion(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "replace")
	// The test stops every pod that uses the Secrets, and leaves a copy on only one of two volumes.
	const values = "{" + smallCluster + `, roles: [{name: shop, password: generate}],
  databases: [{name: shop, owner: shop, init_sql: "CREATE TABLE items (); INSERT INTO items DEFAULT VALUES"}]}`
	names := []string{fullName + "-role-shop", fullName + "-credentials", fullName + "-cluster-secret"}
	send := func(verb ...string) {
		t.Helper()
		manifests := r.must(r.tryHelm(values, "template", "pg", chartDir, "--no-hooks", "--values", "-", "--set=replicas=2"))
		r.must(r.run(manifests, "kubectl", append(verb, "--filename", "-")...))
	}
	send("apply")
	r.waitHealthy(2)
	r.waitForLogin(names[0])
	r.must(r.exec(r.primary(), "pghactl", "rotate-password", "replicator", "--force"))
	want, err := r.secretData(names)
	r.must("", err)
	check := func(after string) {
		t.Helper()
		r.waitHealthy(2)
		r.waitFor("the previous Secrets after "+after, func() error {
			got, err := r.secretData(names)
			if err == nil && !reflect.DeepEqual(got, want) {
				err = fmt.Errorf("got %q, want %q", got, want)
			}
			return err
		})
		r.waitForLogin(names[0])
	}

	send("replace")
	if got, err := r.secretData(names); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("replacing the manifests changed the Secrets to %q (%v)", got, err)
	}
	r.kubectl(append([]string{"delete", "secret"}, names...)...)
	check("their deletion")

	old := r.pod(fullName + "-0").UID
	send("replace", "--force")
	check("a forced replacement")
	if r.pod(fullName+"-0").UID == old {
		t.Fatal("the forced replacement created no new pod")
	}

	// Without a running member, only the volumes have the Secrets. The first pod to start has a new volume.
	r.kubectl("scale", "statefulset", fullName, "--replicas=1")
	r.waitHealthy(1)
	r.kubectl("scale", "statefulset", fullName, "--replicas=0")
	r.kubectl("wait", "--for=delete", "pod", "--selector", "pgha/cluster="+fullName, "--timeout", waitTimeout.String())
	r.kubectl(append([]string{"delete", "secret"}, names...)...)
	r.kubectl("delete", "pvc", "data-"+fullName+"-1")
	r.kubectl("delete", "--raw", r.path("events"))
	r.kubectl("patch", "statefulset", fullName, "--patch", `{"spec": {"replicas": 1, "ordinals": {"start": 1}}}`)
	r.waitForEvent(fullName+"-1", "the current copy is on the volume data-"+fullName+"-0")
	if out := r.kubectl("get", "secrets", "--output", "name"); out != "secret/"+fullName+"-initial-credentials" {
		t.Fatalf("a member without a copy has created Secrets:\n%s", out)
	}
	send("replace")
	check("a restart without them")
	r.waitForEvent(fullName+"-0", "restored it from this member's copy")

	// The permission to create Secrets covers only their names.
	token := r.kubectl("create", "token", fullName)
	const body = `{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "other"}}`
	if code, out, err := r.api.request(token, http.MethodPost, r.path("secrets"), body); code != http.StatusForbidden {
		t.Errorf("the members can create any Secret: %d %s %v", code, out, err)
	}
}

func TestKubeScaleDown_ReportsOnlyLostMembers(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "lost")
	r.install("")
	r.waitHealthy(3)
	r.waitForEtcd(3)
	waitForReport := func(missing bool) {
		t.Helper()
		r.waitFor(fmt.Sprint("the member to be missing: ", missing), func() error {
			out, err := r.exec(r.pod(fullName+"-0"), "pghactl", "list")
			listed := strings.Contains(out, fullName+"-2")
			if err == nil && (strings.Contains(out, " missing") != missing || !missing && listed) {
				err = fmt.Errorf("the list is:\n%s", out)
			}
			return err
		})
	}
	r.install("replicas: 2")
	r.waitHealthy(2)
	waitForReport(false)
	// The member is expected again, but its new pod cannot run. Its slot is still retained.
	r.kubectl("create", "quota", "pods", "--hard=pods=1") // existing pods stay
	r.install("")
	waitForReport(true)
}
