package operator

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"

	"github.com/pgha/pgha/deploy/helm"
	"github.com/pgha/pgha/internal/api/kube/report"
	converter "github.com/pgha/pgha/internal/command/convert"
)

func TestSchema_RejectsInvalidFields(t *testing.T) {
	f := newFixture(t)
	for spec, field := range map[string]string{
		"{replicas: many}":                 "spec.replicas",
		"{replicas: 0}":                    "spec.replicas",
		"{proxy: {maxReplicas: 99999999}}": "spec.proxy.maxReplicas",
		"{numberOfInstances: 2}":           "spec.numberOfInstances",
		"{etcd: {replicas: 2}}":            "spec.etcd.replicas",
		"{persistence: {size: big}}":       "spec.persistence.size",
		"{synchronousMode: maybe}":         "spec.synchronousMode",
		"{backup: ftp://host}":             "spec.backup",
		"{roles: [{login: true}]}":         "spec.roles[0].name",
		"{deletionPolicy: Purge}":          "spec.deletionPolicy",
	} {
		err := f.api.Create(t.Context(), f.resource(spec), client.DryRunAll)
		if err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: got the error %v, want one with %s", spec, err, field)
		}
	}
}

// Besides the schema, this checks that rights.yaml covers everything that the chart can render.
func TestApply_AcceptsTheExamples(t *testing.T) {
	documents, _ := filepath.Glob(root + "internal/command/convert/testdata/*.yaml")
	if len(documents) == 0 {
		t.Fatal("no documents")
	}
	valuesFiles := []string{root + "deploy/helm/pgha/values.yaml", root + "test/kube/testdata/everything.yaml"}
	for _, file := range slices.Concat(documents, valuesFiles) {
		t.Run(filepath.Base(file), func(t *testing.T) {
			f := newFixture(t)
			f.operator.minMembers, f.operator.maxMembers = 1, 20
			text, err := os.ReadFile(file)
			f.must(err)
			var values map[string]any
			f.must(yaml.Unmarshal(text, &values))
			if slices.Contains(documents, file) {
				result, err := converter.Convert(text, "")
				f.must(err)
				values = nil
				f.must(convert(result.Resource()["spec"], &values))
			}
			if monitoring, ok := values["monitoring"].(map[string]any); ok {
				monitoring["podMonitor"], monitoring["rules"] = false, false
			}
			resource := f.resource("{}")
			resource.Object["spec"] = values
			f.must(f.api.Create(t.Context(), resource))
			f.wantStalled(f.reconcile(), "")

			before := f.versions()
			f.startOperator(helm.Files, "1")
			f.operator.minMembers, f.operator.maxMembers = 1, 20
			f.wantStalled(f.reconcile(), "")
			if after := f.versions(); !maps.Equal(before, after) {
				t.Errorf("a second run changed objects:\n%v\n%v", before, after)
			}
		})
	}
}

func TestApply_RefusedSpecChangesNothing(t *testing.T) {
	f := newFixture(t)
	f.must(f.api.Create(t.Context(), f.object(
		"{apiVersion: v1, kind: Service, metadata: {name: pg-pgha-pooler}, spec: {ports: [{port: 1}]}}")))
	f.wantStalled(f.create("{}"), "")
	f.addClaim("data-pg-pgha-0", "pg-pgha", "member")
	before := f.versions()
	for spec, reason := range map[string]string{
		"instances: [{name: a, replicas: 2}, {name: b}]": "6 members, but the operator allows 2 to 5",
		"strict: true, synchronousMode: 'off'":           "spec.strict=true: requires synchronousMode",
		"persistence: {size: 1Gi}":                       "spec.persistence.size",
		"fullnameOverride: other":                        "would rename the cluster from pg-pgha to other",
		"pooler: {enabled: true}":                        "Service pg-pgha-pooler already exists",

		"monitoring: {enabled: true}, access: {monitoring: [{podSelector: {}}]}": "install the Prometheus Operator",

		"replicas: 1":                        "1 members, but the operator allows 2 to 5",
		"sidecars: [{name: Not_A_Name}]":     "the API server rejects StatefulSet pg-pgha",
		"backup: {to: /backups, unknown: 1}": "unknown",
	} {
		// The parameter shows whether the ConfigMap, which is applied early, stays unchanged.
		f.wantStalled(f.patch("spec: {parameters: {work_mem: 9MB}, "+spec+"}"), reason)
		if after := f.versions(); !maps.Equal(before, after) {
			t.Fatalf("%s changed objects:\n%v\n%v", spec, before, after)
		}
		f.must(f.patchAs("", "spec: null"))
	}
	f.wantStalled(f.reconcile(), "")
}

func TestApply_RemovesAndRestoresObjects(t *testing.T) {
	f := newFixture(t)
	f.create("{backupStorage: {volume: {enabled: true}}, pooler: {enabled: true}}")
	f.must(f.api.Delete(t.Context(), f.object("{apiVersion: v1, kind: Service, metadata: {name: pg-pgha}}")))
	f.wantStalled(f.patch("spec: null"), "")
	all := f.versions()
	for name, want := range map[string]bool{
		"Service pg-pgha": true, "PersistentVolumeClaim pg-pgha-backups": true, "StatefulSet pg-pgha-pooler": false,
	} {
		if _, exists := all[name]; exists != want {
			t.Errorf("%s exists: %t", name, exists)
		}
	}
}

// A template stands in for a crafted value, so that the test does not depend on a particular flaw in the quoting.
func TestRights_InjectedObjectsAreRefused(t *testing.T) {
	const rbac = "apiVersion: rbac.authorization.k8s.io/v1, metadata: {name: x, namespace: NS}, "
	for reason, object := range map[string]string{
		"does not create this kind": rbac + "kind: ClusterRole",
		"not in the namespace":      "apiVersion: v1, kind: Secret, metadata: {name: x, namespace: default}",
		"grants [list] on secrets": rbac +
			"kind: Role, rules: [{apiGroups: [''], resources: [secrets], verbs: [list]}]",
		"grants [create] on roles": rbac +
			"kind: Role, rules: [{apiGroups: [rbac.authorization.k8s.io], resources: [roles], verbs: [create]}]",
		"ClusterRole pgha-operator": rbac + "kind: RoleBinding, roleRef: {kind: ClusterRole, name: pgha-operator}",
		"ClusterRole edit": rbac +
			"kind: RoleBinding, roleRef: {kind: ClusterRole, name: edit}, roleref: {kind: Role, name: pg-pgha}",
		"grants [delete] on secrets": rbac +
			"kind: Role, rules: [{apiGroups: [''], resources: [secrets], verbs: [delete], verbſ: [get]}]",
		"YAML alias": "apiVersion: v1, kind: Secret, metadata: {name: &x x, namespace: NS}, type: *x",
		"Role other": rbac + "kind: RoleBinding, roleRef: {kind: Role, name: other}",
		"Group all": rbac +
			"kind: RoleBinding, roleRef: {kind: Role, name: pg-pgha}, subjects: [{kind: Group, name: all}]",
		"does not enable it": "apiVersion: monitoring.coreos.com/v1, kind: PodMonitor, " +
			"metadata: {name: x, namespace: NS}",
	} {
		f := newFixture(t)
		injected := "\n---\n{" + strings.ReplaceAll(object, "NS", f.namespace) + "}\n---\n"
		f.startOperator(f.changedChart("rbac.yaml", "\n---\n", injected), "1")
		f.wantStalled(f.create("{}"), reason)
		if all := f.versions(); len(all) > 0 {
			t.Errorf("%s: created %v", reason, all)
		}
	}
}

func TestRights_AuthorNeedsThemAll(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	f.must(f.patchAs("on-call",
		"metadata: {annotations: {pgha/switchover: '1', pgha/switchover-candidate: pg-pgha-1}}"))
	if r := findRequest(f.reconcile().Requests, report.Switchover); r.State != report.Pending || r.Finished {
		t.Errorf("request = %v", r)
	}
	got := f.members().Annotations[report.RequestsAnnotation]
	if !strings.Contains(got, `"id":"1","argument":"pg-pgha-1"`) {
		t.Errorf("the agents get %s", got)
	}
	// The garbage collector would delete a resource whose owner does not exist.
	const owner = "metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: x, uid: x}]}"
	f.must(f.api.Create(t.Context(), f.object(`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding,
  metadata: {name: operate}, roleRef: {kind: ClusterRole, name: pgha-operate},
  subjects: [{kind: User, name: limited}]}`)))
	for _, patch := range []string{owner, "metadata: {finalizers: null}"} {
		if err := f.patchAs("limited", patch); !strings.Contains(fmt.Sprint(err), "the right to delete") {
			t.Errorf("%s: got the error %v", patch, err)
		}
	}
	// Each step adds what the last one lacked. Kubernetes' role edit is the sum of these two.
	for i, step := range []struct{ role, patch, refusal string }{
		{"view", "spec: {sidecars: [{name: x}]}", "you need the right to"},
		{"edit", "spec: {replicas: 4, deletionPolicy: Delete}", ""},
		{"", "spec: {monitoring: {enabled: true}}", "create podmonitors"},
	} {
		if step.role != "" {
			f.must(f.api.Create(t.Context(), f.object(fmt.Sprintf(
				`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding,
  metadata: {name: b%d}, roleRef: {kind: ClusterRole, name: "system:aggregate-to-%s"},
  subjects: [{kind: User, name: on-call}]}`, i, step.role))))
		}
		err := f.patchAs("on-call", step.patch)
		if (err == nil) != (step.refusal == "") || !strings.Contains(fmt.Sprint(err), step.refusal) {
			t.Errorf("%s: got the error %v, want %q", step.patch, err, step.refusal)
		}
	}
}

func TestUpgrade_ReplacesPodsOnlyOnRequest(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	objects, pods := f.versions(), f.members().Spec.Template

	f.startOperator(f.changedChart("configmap.yaml", "\ndata:\n", "\ndata:\n  newer: yes!\n"), "2")
	if s := f.reconcile(); !maps.Equal(objects, f.versions()) ||
		!meta.IsStatusConditionFalse(s.Conditions, conditionUpToDate) {
		t.Fatalf("a newer operator changed objects, or does not report its chart: %+v", s)
	}
	if s := f.patch("spec: {parameters: {work_mem: 9MB}}"); s.Image != "pgha:1" ||
		!reflect.DeepEqual(pods, f.members().Spec.Template) {
		t.Fatalf("a new parameter changed the pods: %+v", s)
	} else if !meta.IsStatusConditionTrue(s.Conditions, conditionUpToDate) {
		t.Fatalf("the chart was not applied: %+v", s)
	}

	f.startOperator(f.changedChart("members.yaml", "periodSeconds: 5", "periodSeconds: 6"), "3")
	objects = f.versions()
	f.wantStalled(f.patch("spec: {parameters: {work_mem: 10MB}}"), "would replace pods")
	if !maps.Equal(objects, f.versions()) {
		t.Fatal("objects were changed")
	}
	f.wantStalled(f.patch("metadata: {annotations: {pgha/restart: '1'}}"), "")
	pods = f.members().Spec.Template
	c := pods.Spec.Containers[0]
	if c.ReadinessProbe.PeriodSeconds != 6 || c.Image != "pgha:1" || pods.Annotations[restartAnnotation] != "1" {
		t.Fatalf("after the restart: %+v", pods)
	}
	f.patch("{metadata: {annotations: null}, spec: {replicas: 3}}")
	if !reflect.DeepEqual(pods, f.members().Spec.Template) {
		t.Error("removing the annotation changed the pods")
	}
	f.patch("metadata: {annotations: {pgha/restart: '2'}}")
	s := f.patch("metadata: {annotations: {pgha/restart: '1'}}")
	if r := findRequest(s.Requests, restartAction); r.State != report.Failed || !r.Finished ||
		f.members().Spec.Template.Annotations[restartAnnotation] != "2" {
		t.Errorf("an earlier restart was repeated: %v", s.Requests)
	}

	f.startOperator(helm.Files, "4")
	f.must(f.api.Delete(t.Context(), f.members()))
	f.wantStalled(f.reconcile(), "would replace pods")
	if s := f.patch("spec: {image: {tag: '5'}}"); s.Image != "pgha:5" {
		t.Errorf("image = %s", s.Image)
	}
	if s := f.patch("spec: {image: null}"); s.Image != "pgha:1" {
		t.Errorf("without spec.image, the cluster has %s instead of the default with which it was created", s.Image)
	}
}

// addClaim creates a bound claim, as the StatefulSet controller and a storage driver would.
func (f *fixture) addClaim(name, cluster, component string) *corev1.PersistentVolumeClaim {
	f.t.Helper()
	claim := &corev1.PersistentVolumeClaim{}
	f.must(convert(f.object(fmt.Sprintf(`{metadata: {name: %s, labels: {%s: pg, %s: %s, %s: %s}},
  spec: {volumeName: %[1]s, storageClassName: %[7]s, accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}`,
		name, instanceLabel, clusterLabel, cluster, componentLabel, component, f.namespace)), claim))
	f.must(f.api.Create(f.t.Context(), claim))
	claim.Status.Phase = corev1.ClaimBound
	f.must(f.api.Status().Update(f.t.Context(), claim))
	return claim
}

func TestVolumes_Grow(t *testing.T) {
	f := newFixture(t)
	f.must(f.api.Create(t.Context(), f.object(
		"{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: "+f.namespace+"}, "+
			"provisioner: x, allowVolumeExpansion: true}")))
	f.create("{}")
	f.addClaim("data-pg-pgha-0", "pg-pgha", "member")
	claim, pods := f.addClaim("data-pg-pgha-etcd-0", "pg-pgha", "etcd"), f.members().Spec.Template
	f.wantStalled(f.patch("spec: {persistence: {size: 20Gi}, etcd: {persistence: {size: 4Gi}}}"), "")
	f.must(f.api.Get(t.Context(), client.ObjectKeyFromObject(claim), claim))
	if got := claim.Spec.Resources.Requests.Storage().String(); got != "4Gi" {
		t.Errorf("the claim of etcd requests %s", got)
	}
	set := f.members()
	if !strings.Contains(set.Annotations["pgha/volumes"], fmt.Sprint(20<<30)) ||
		!reflect.DeepEqual(pods, set.Spec.Template) {
		t.Errorf("the members have other pods, or not the new size: %v", set.Annotations)
	}
}

func TestDelete_KeepsDataUnlessRequested(t *testing.T) {
	const spec = "store: {type: kubernetes}, backupStorage: {volume: {enabled: true}}"
	f := newFixture(t)
	lease := f.create("{" + spec + "}").Lease
	f.must(f.api.Create(t.Context(), f.object(
		"{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: "+lease+"}}")))
	f.addClaim("data-pg-pgha-0", "pg-pgha", "member")
	f.must(f.api.Create(t.Context(), f.object(fmt.Sprintf( // as a member would
		"{apiVersion: v1, kind: Secret, metadata: {name: pg-pgha-credentials, labels: {%s: pg, %s: pg-pgha}}}",
		instanceLabel, clusterLabel))))
	f.addClaim("other", "other", "member")
	wantObjects := func(want ...string) {
		t.Helper()
		if got := slices.Sorted(maps.Keys(f.versions())); !slices.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	f.delete()
	wantObjects("Lease "+lease, "PersistentVolumeClaim data-pg-pgha-0", "PersistentVolumeClaim other",
		"PersistentVolumeClaim pg-pgha-backups", "Secret pg-pgha-credentials")

	asLeftByHelm := fmt.Appendf(nil, `{"metadata":{"labels":{%q:null,%q:"Helm"}}}`, resourceLabel, managedByLabel)
	backups := f.object("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: pg-pgha-backups}}")
	f.must(f.api.Patch(t.Context(), backups, client.RawPatch(types.MergePatchType, asLeftByHelm)))
	f.wantStalled(f.create("{"+spec+"}"), "")
	orphan := client.PropagationPolicy(metav1.DeletePropagationOrphan)
	err := f.api.Delete(t.Context(), f.resource("{}"), orphan)
	if !strings.Contains(fmt.Sprint(err), "spec.deletionPolicy to Orphan") {
		t.Fatalf("--cascade=orphan: got the error %v", err)
	}
	f.patch("spec: {deletionPolicy: Orphan}")
	f.delete()
	f.members()

	f.wantStalled(f.create("{deletionPolicy: Delete, "+spec+"}"), "")
	f.delete()
	wantObjects("PersistentVolumeClaim other")
}
