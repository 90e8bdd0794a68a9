package kube_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pgha/pgha/internal/config"
)

// statefulSets returns the StatefulSets by name.
func statefulSets(all []runtime.Object) map[string]*appsv1.StatefulSet {
	out := map[string]*appsv1.StatefulSet{}
	for _, o := range all {
		if set, ok := o.(*appsv1.StatefulSet); ok {
			out[set.Name] = set
		}
	}
	return out
}

// agentsMay reports whether the agents' Role allows a verb on the named object.
func agentsMay(all []runtime.Object, verb, resource, name string) bool {
	return slices.ContainsFunc(all, func(o runtime.Object) bool {
		role, ok := o.(*rbacv1.Role)
		return ok && slices.ContainsFunc(role.Rules, func(r rbacv1.PolicyRule) bool {
			return slices.Contains(r.Verbs, verb) && slices.Contains(r.Resources, resource) && slices.Contains(r.ResourceNames, name)
		})
	})
}

func TestInstances_OverrideTheTopLevelValues(t *testing.T) {
	t.Parallel()
	all := objects(t, `{nodeSelector: {disk: fast}, tags: {clonefrom: true}, persistence: {storageClass: fast}, instances: [
  {name: plain},
  {name: big, replicas: 2, zone: west, resources: {limits: {memory: 4Gi}}, tags: {nosync: true}, persistence: {size: 50Gi}},
  {name: anywhere, nodeSelector: {}, tags: {}}]}`)
	dir := writeConfigMap(t, all)
	for name, want := range map[string]string{
		"pg-pgha":          "3 1Gi 10Gi fast map[disk:fast] map[clonefrom:true k8s_node:n1 zone:east]",
		"pg-pgha-plain":    "1 1Gi 10Gi fast map[disk:fast] map[clonefrom:true k8s_node:n1 zone:east]",
		"pg-pgha-big":      "2 4Gi 50Gi fast map[disk:fast topology.kubernetes.io/zone:west] map[k8s_node:n1 nosync:true zone:west]",
		"pg-pgha-anywhere": "1 1Gi 10Gi fast map[] map[k8s_node:n1 zone:east]",
	} {
		set := statefulSets(all)[name]
		pod, claim := set.Spec.Template.Spec, set.Spec.VolumeClaimTemplates[0].Spec
		c, err := config.Load(filepath.Join(dir, "pgha.yml"), entrypoint(t, dir, environment(pod.Containers[0])))
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprintf("%d %v %v %s %v %v", *set.Spec.Replicas, pod.Containers[0].Resources.Limits.Memory(),
			claim.Resources.Requests.Storage(), *claim.StorageClassName, pod.NodeSelector, c.Tags.Published())
		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
		last := fmt.Sprint(name, "-", *set.Spec.Replicas-1)
		if !agentsMay(all, "delete", "pods", last) || !agentsMay(all, "get", "statefulsets", name) {
			t.Errorf("the agents cannot replace %s", last)
		}
		if n := strings.Count(readFile(t, filepath.Join(dir, "haproxy.cfg")), "server-template "+name+"- "); n != 2 {
			t.Errorf("%s is in %d backends of HAProxy, want 2", name, n)
		}
	}
}

func TestShutdown_StopsEveryWorkload(t *testing.T) {
	t.Parallel()
	for _, o := range objects(t, examples(t)["everything"]+"shutdown: true") {
		switch o := o.(type) {
		case *appsv1.StatefulSet:
			if o.Spec.Replicas == nil || *o.Spec.Replicas != 0 {
				t.Errorf("%s keeps running", o.Name)
			}
		case *appsv1.Deployment, *autoscalingv2.HorizontalPodAutoscaler:
			t.Errorf("found a %T", o)
		}
	}
}

func TestProxy_AutoscalerOwnsTheReplicas(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{"proxy: {maxReplicas: 25}": "2-25", "proxy: {maxReplicas: 2}": "", "": ""} {
		all, got := objects(t, values), ""
		for _, o := range all {
			if scaler, ok := o.(*autoscalingv2.HorizontalPodAutoscaler); ok {
				got = fmt.Sprint(*scaler.Spec.MinReplicas, "-", scaler.Spec.MaxReplicas)
			}
		}
		scaled := statefulSets(all)["pg-pgha-proxy"].Spec.Replicas == nil
		if got != want || scaled != (want != "") || agentsMay(all, "patch", "pods", "pg-pgha-proxy-24") != scaled {
			t.Errorf("{%s}: bounds are %q, want %q; replicas left to the autoscaler: %t", values, got, want, scaled)
		}
	}
}
