package operator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pgha/pgha/internal/api/kube/report"
)

// applied returns an object of the cluster, given its description.
func (f *fixture) applied(description string) *unstructured.Unstructured {
	kind, name, _ := strings.Cut(description, " ")
	kinds := f.operator.rights.Objects
	o := newObject(kinds[slices.IndexFunc(kinds, func(k objectKind) bool { return k.Kind == kind })].APIVersion, kind)
	o.SetNamespace(f.namespace)
	o.SetName(name)
	return o
}

func (f *fixture) waitFor(what string, done func() bool) {
	f.t.Helper()
	condition := func(context.Context) (bool, error) { return done(), nil }
	if wait.PollUntilContextTimeout(f.t.Context(), 100*time.Millisecond, waitTimeout, true, condition) != nil {
		f.t.Fatalf("timed out waiting for %s", what)
	}
}

// runMembers does for a cluster without proxies and etcd what Kubernetes' controllers and the agents would do, except
// for the endpoints.
func (f *fixture) runMembers() {
	f.t.Helper()
	ctx, set := f.t.Context(), f.members()
	var files corev1.ConfigMap
	f.must(f.api.Get(ctx, client.ObjectKeyFromObject(set), &files))
	published := fmt.Sprintf(`{"writable":true,"healthy":["pg-pgha-0","pg-pgha-1","pg-pgha-2"],"config":%q}`,
		report.Checksum(func(name string) string { return files.Data[name] }))
	for i := range 3 {
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{
			Namespace: f.namespace, Name: fmt.Sprint("pg-pgha-", i), GenerateName: "pg-pgha-",
			Labels: set.Spec.Template.Labels, Annotations: map[string]string{report.StatusAnnotation: published},
		}, Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "postgres", Image: "pgha"}}}}
		f.must(f.api.Create(ctx, pod))
		pod.Status.Phase = corev1.PodRunning
		f.must(f.api.Status().Update(ctx, pod))
	}
	patch := client.MergeFrom(set.DeepCopy())
	set.Status.ObservedGeneration, set.Status.Replicas, set.Status.UpdatedReplicas = set.Generation, 3, 3
	f.must(f.api.Status().Patch(ctx, set, patch))
}

const threePods = "store: {type: kubernetes}, proxy: {enabled: false}"

// This test runs the whole controller, with Roles alone. Its timeout is shorter than repairInterval, so only the watches
// can pass it.
func TestServe_WatchesTheObjectsAndEndpoints(t *testing.T) {
	f := newFixture(t)
	config := f.installWithRoles(f.namespace)
	f.create("{" + threePods + "}")
	f.runMembers()
	f.serve(config)
	ctx := t.Context()
	waitForStatus := func(reason, message string) {
		t.Helper()
		f.waitFor(reason+": "+message, func() bool {
			resource := f.resource("{}")
			f.must(f.api.Get(ctx, client.ObjectKeyFromObject(resource), resource))
			c, err := decode(resource)
			f.must(err)
			ready := meta.FindStatusCondition(c.status.Conditions, conditionReady)
			return ready.Reason == reason && strings.Contains(ready.Message, message)
		})
	}
	waitForStatus("Progressing", "Service pg-pgha has no endpoint")

	service := f.applied("Service pg-pgha")
	f.must(f.api.Get(ctx, client.ObjectKeyFromObject(service), service))
	endpoints := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{ // Kubernetes copies the labels of the Service
			Namespace: f.namespace, Name: "x", Labels: with(service.GetLabels(), discoveryv1.LabelServiceName, "pg-pgha"),
		},
		AddressType: discoveryv1.AddressTypeIPv4, Endpoints: []discoveryv1.Endpoint{{Addresses: []string{"10.0.0.1"}}},
	}
	f.must(f.api.Create(ctx, endpoints))
	waitForStatus("Ready", "")
	heartbeat := func(value string) {
		patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%s}}}`, report.HeartbeatAnnotation, value)
		for i := range 3 { // each has published a status
			pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: fmt.Sprint("pg-pgha-", i)}}
			f.must(f.api.Patch(ctx, pod, client.RawPatch(types.MergePatchType, patch)))
		}
	}
	for _, value := range []string{`"1"`, `"2"`} { // no other object changes, as when the nodes lose power
		heartbeat(value)
		waitForStatus("Ready", "")
		waitForStatus("NoHeartbeat", "has sent no heartbeat")
	}
	heartbeat("null")
	waitForStatus("Ready", "")
	endpoints.Endpoints = nil
	f.must(f.api.Update(ctx, endpoints))
	waitForStatus("NoEndpoint", "Service pg-pgha has no endpoint")

	names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.versions())), func(name string) bool {
		return strings.HasSuffix(name, " pgha-operator")
	})
	for _, name := range names {
		o := f.applied(name)
		f.must(f.api.Delete(ctx, o))
		f.waitFor(name, func() bool { return f.api.Get(ctx, client.ObjectKeyFromObject(o), o) == nil })
	}
}

func TestObjects_MissingOnesAreNamedUntilTheyCanBeRestored(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	want := slices.Sorted(maps.Keys(f.versions()))
	restored := func(s status) {
		t.Helper()
		f.wantStalled(s, "")
		if got := slices.Sorted(maps.Keys(f.versions())); !slices.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	f.patch("spec: {settings: {ttl: abc}}")
	f.must(f.api.Delete(t.Context(), f.applied("Service pg-pgha")))
	s := f.reconcile()
	f.wantStalled(s, "Service pg-pgha is missing until the spec can be applied: spec.settings.ttl")
	if !meta.IsStatusConditionTrue(s.Conditions, conditionDegraded) {
		t.Errorf("the cluster is not degraded: %+v", s)
	}
	restored(f.patch("spec: null"))

	f.startOperator(f.changedChart("configmap.yaml", "\ndata:\n", "\ndata:\n  newer: yes!\n"), "2")
	f.must(f.api.Delete(t.Context(), f.applied("StatefulSet pg-pgha-proxy")))
	restored(f.reconcile())

	f.startOperator(f.changedChart("members.yaml", "periodSeconds: 5", "periodSeconds: 6"), "3")
	f.must(f.api.Delete(t.Context(), f.applied("Service pg-pgha")))
	f.wantStalled(f.reconcile(), "Service pg-pgha is missing until the spec can be applied: the operator's chart")
}

// There is no StatefulSet controller here, so the test records the API server's refusal as that would.
func TestObjects_RefusedPodsAreExplained(t *testing.T) {
	f := newFixture(t)
	f.create("{" + threePods + ", priorityClassName: absent}")
	set := f.members()
	refusal := f.api.Create(t.Context(), &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: "pg-pgha-0"}, Spec: set.Spec.Template.Spec,
	})
	if refusal == nil {
		t.Fatal("the pod was created")
	}
	for i, message := range []string{refusal.Error(), "an earlier cause"} {
		f.must(f.api.Create(t.Context(), &corev1.Event{
			ObjectMeta:     metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "event-"},
			InvolvedObject: corev1.ObjectReference{Namespace: f.namespace, Name: set.Name, UID: set.UID},
			Reason:         "FailedCreate", Message: message,
			LastTimestamp: metav1.NewTime(time.Now().Add(-time.Duration(i+1) * time.Minute)),
		}))
	}
	degraded := func() *metav1.Condition {
		return meta.FindStatusCondition(f.reconcile().Conditions, conditionDegraded)
	}
	if c := degraded(); c.Reason != "PodRefused" || c.Message != refusal.Error() {
		t.Errorf("got %+v, want %v", c, refusal)
	}
	result, err := f.operator.Reconcile(t.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(f.resource("{}"))})
	if err != nil || result.RequeueAfter > rolloutInterval {
		t.Errorf("the Events are read again after %s, %v", result.RequeueAfter, err)
	}

	f.runMembers()
	set = f.members()
	set.Status.Replicas, set.Status.UpdatedReplicas = 2, 2
	f.must(f.api.Status().Update(t.Context(), set))
	if c := degraded(); c.Reason == "PodRefused" {
		t.Errorf("an Event from before the last pod counts: %+v", c)
	}
}
