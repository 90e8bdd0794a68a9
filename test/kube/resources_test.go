package kube_test

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// eachContainer visits all containers of a release with every optional pod and container, in which each value for the
// resources of a workload is set to resources.
func eachContainer(t *testing.T, resources, more string, visit func(name string, r corev1.ResourceRequirements)) {
	t.Helper()
	values := "resources: &r " + resources + `
backupResources: *r
etcd: {resources: *r}
proxy: {resources: *r}
pooler: {enabled: true, resources: *r}
monitoring: {enabled: true, resources: *r}
access: {monitoring: [{podSelector: {}}]}
instances: [{name: reports}]
` + more
	var names []string
	for pod, template := range podTemplates(objects(t, values)) {
		for _, c := range slices.Concat(template.Spec.InitContainers, template.Spec.Containers) {
			names = append(names, c.Name)
			visit(pod+"/"+c.Name, c.Resources)
		}
	}
	for _, name := range []string{"credentials", "gateway", "exporter", "etcd", "addresses", "certificate", "client"} {
		if !slices.Contains(names, name) {
			t.Errorf("the container %s was not rendered", name)
		}
	}
}

func TestResources_EveryContainerMeetsAQuotaForLimits(t *testing.T) {
	t.Parallel()
	for _, more := range []string{"", "helperResources: {limits: {memory: 128Mi}}"} {
		eachContainer(t, "{limits: {cpu: 2, memory: 1Gi}}", more, func(name string, r corev1.ResourceRequirements) {
			if r.Limits.Cpu().IsZero() || r.Limits.Memory().IsZero() || r.Requests.Cpu().Cmp(*r.Limits.Cpu()) >= 0 {
				t.Errorf("%s has %v", name, r)
			}
		})
	}
}

func TestResources_EveryPodCanBeGuaranteed(t *testing.T) {
	t.Parallel()
	const resources = "{requests: {cpu: 1000m, memory: 1Gi}, limits: {cpu: 1, memory: 1Gi}}"
	eachContainer(t, resources, "", func(name string, r corev1.ResourceRequirements) {
		if r.Limits.Cpu().IsZero() || r.Limits.Memory().IsZero() ||
			!r.Requests.Cpu().Equal(*r.Limits.Cpu()) || !r.Requests.Memory().Equal(*r.Limits.Memory()) {
			t.Errorf("%s has %v", name, r)
		}
	})
}

// A LimitRange can require any minimum, and a quota any kind of resource.
func TestResources_NoContainerHasFixedValues(t *testing.T) {
	t.Parallel()
	const resources = "{requests: {cpu: 700m, memory: 300Mi}, limits: {cpu: 3, memory: 3Gi, ephemeral-storage: 1Gi}}"
	eachContainer(t, resources, "helperResources: *r", func(name string, r corev1.ResourceRequirements) {
		if r.Requests.Cpu().String() != "700m" || r.Requests.Memory().String() != "300Mi" ||
			r.Limits.Cpu().String() != "3" || r.Limits.Memory().String() != "3Gi" || r.Limits.StorageEphemeral().IsZero() {
			t.Errorf("%s has %v", name, r)
		}
	})
}
