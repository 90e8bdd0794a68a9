package operator

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

func TestStorageClass_ChangeKeepsClaimsAndPods(t *testing.T) {
	f := newFixture(t)
	spec := func(class, size string) string {
		return fmt.Sprintf("{persistence: {%s}, walPersistence: {enabled: true, %[1]s}, etcd: {persistence: {%[1]s}}}",
			"storageClass: "+class+", size: "+size)
	}
	f.wantStalled(f.create(spec("old", "2Gi")), "")
	f.addPendingClaims()
	names, claims := []string{"data-pg-pgha-0", "data-pg-pgha-etcd-0", "wal-pg-pgha-0"}, map[string]types.UID{}
	for _, name := range names {
		f.patchClaim(name, `{"spec":{"volumeName":"v"}}`)
		claim := f.claim(name)
		claim.Status.Phase, claims[name] = "Bound", claim.UID
		f.must(f.api.Status().Update(t.Context(), claim))
	}
	pods := f.members().Spec.Template
	f.wantStalled(f.patch("spec: "+spec("new", "1Gi")), "spec.persistence.size")

	// A move can be reverted, although the templates become smaller again.
	f.wantStalled(f.patch("spec: "+spec("typo", "4Gi")), "")
	f.wantStalled(f.patch("spec: "+spec("old", "2Gi")), "")

	// The old class does not allow expansion, which is a common reason to leave it.
	f.wantStalled(f.patch("spec: "+spec("new", "4Gi")), "")
	var sets appsv1.StatefulSetList
	f.must(f.api.List(t.Context(), &sets, client.InNamespace(f.namespace)))
	for _, set := range sets.Items {
		for _, template := range set.Spec.VolumeClaimTemplates {
			if storageClass(&template) != "new" || template.Spec.Resources.Requests.Storage().String() != "4Gi" {
				t.Errorf("StatefulSet %s has the template %+v", set.Name, template.Spec)
			}
		}
	}
	if !reflect.DeepEqual(pods, f.members().Spec.Template) {
		t.Error("the members have other pods")
	}

	// There are no nodes, so the test supplies the health of a cluster that is otherwise ready.
	assess := func() health {
		resource := newResource()
		f.must(f.api.Get(t.Context(), client.ObjectKey{Namespace: f.namespace, Name: "pg"}, resource))
		c, err := decode(resource)
		f.must(err)
		f.must(f.operator.readSets(t.Context(), c))
		h, err := f.operator.checkStorageClasses(t.Context(), c, health{ready: true})
		f.must(err)
		return h
	}
	for _, name := range names {
		claim := f.claim(name)
		if claim.UID != claims[name] || claim.DeletionTimestamp != nil {
			t.Fatalf("the operator deleted %s", name)
		}
		if h := assess(); h.ready || !strings.Contains(h.message, name+` has StorageClass "old", but the spec has "new"`) {
			t.Errorf("before %s is replaced: %+v", name, h)
		}
		f.patchClaim(name, `{"metadata":{"finalizers":null}}`)
		f.must(f.api.Delete(t.Context(), claim))
		f.addPendingClaims()
	}
	if h := assess(); !h.ready {
		t.Errorf("after the move: %+v", h)
	}
}

func TestChecks_SeeThePodsOfADeletedStatefulSet(t *testing.T) {
	f := newFixture(t)
	f.create("{postgresVersion: 15}")
	f.must(f.api.Create(t.Context(), f.object(`{apiVersion: v1, kind: Pod, metadata: {name: pg-pgha-0,
  labels: {role: primary}, annotations: {pgha/postgres-version: "15"}},
  spec: {containers: [{name: postgres, image: "pgha:1-pg15"}]}}`)))
	f.must(f.api.Delete(t.Context(), f.members()))
	f.wantStalled(f.patch("spec: {postgresVersion: 14}"), "a downgrade")
	f.wantStalled(f.patch("spec: {postgresVersion: 15, store: {type: kubernetes}}"), "stop them first")
}
