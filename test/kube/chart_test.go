package kube_test

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
)

func TestLint_AcceptsAllExamples(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		_, err := command(t.Context(), values, "helm", "lint", "--strict", chartDir, "--kube-version", minKubeVersion, "--values", "-")
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Argo CD and Flux compare the rendered manifests with the cluster, and would report drift forever.
func TestRender_IsDeterministic(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		first, err := render(values)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if second, _ := helmTemplate(chartDir, values); first != second {
			t.Errorf("%s: the second rendering differs", name)
		}
	}
}

// The documentation states these totals.
func TestResources_TotalRequests(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{
		"default": "2080m CPU, 4768Mi", "laptop": "630m CPU, 2784Mi", "small": "1830m CPU, 3360Mi",
	} {
		var cpu, memory int64
		for _, o := range objects(t, examples(t)[name]) {
			if set, ok := o.(*appsv1.StatefulSet); ok {
				for _, c := range set.Spec.Template.Spec.Containers {
					cpu += int64(*set.Spec.Replicas) * c.Resources.Requests.Cpu().MilliValue()
					memory += int64(*set.Spec.Replicas) * cmp.Or(c.Resources.Requests.Memory().Value(), c.Resources.Limits.Memory().Value())
				}
			}
		}
		if got := fmt.Sprintf("%dm CPU, %dMi", cpu, memory>>20); got != want {
			t.Errorf("%s: requests are %s, want %s", name, got, want)
		}
	}
}

func TestPods_MeetRestrictedPodSecurity(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		for pod, template := range podTemplates(objects(t, values)) {
			s := template.Spec.SecurityContext
			if s == nil || !*s.RunAsNonRoot || *s.RunAsUser == 0 || s.SeccompProfile.Type != corev1.SeccompProfileTypeRuntimeDefault {
				t.Errorf("%s: pod %s: %+v", name, pod, s)
			}
			for _, c := range slices.Concat(template.Spec.InitContainers, template.Spec.Containers) {
				netAdmin := name == "everything" && c.Name == "postgres" // fence.network
				s := c.SecurityContext
				if *s.AllowPrivilegeEscalation != netAdmin || !slices.Equal(s.Capabilities.Drop, []corev1.Capability{"ALL"}) || (len(s.Capabilities.Add) > 0) != netAdmin {
					t.Errorf("%s: pod %s, container %s: %+v", name, pod, c.Name, s)
				}
			}
			for _, v := range template.Spec.Volumes {
				if v.ConfigMap == nil && v.Secret == nil && v.EmptyDir == nil && v.Projected == nil && v.DownwardAPI == nil &&
					v.PersistentVolumeClaim == nil {
					t.Errorf("%s: pod %s: volume %s has a type that is not allowed", name, pod, v.Name)
				}
			}
		}
	}
}

// Kubernetes does not validate references between objects. It accepts a Service that selects no pods, and a pod that
// cannot start because a Secret is missing.
func TestReferences_Resolve(t *testing.T) {
	t.Parallel()
	preexisting := []string{"mine", "etcd-client", "orders-tls", "backup-keys", "default"} // objects that the examples assume
	for name, values := range examples(t) {
		t.Run(name, func(t *testing.T) {
			all := objects(t, values)
			pods := podTemplates(all)
			plan := secretPlan(t, all)
			known := map[string]bool{"Secret " + plan.Credentials: true, "Secret " + plan.ClusterSecret: true}
			for _, o := range all {
				key := reflect.TypeOf(o).Elem().Name() + " " + o.(metav1.Object).GetName()
				if known[key] {
					t.Errorf("duplicate %s", key)
				}
				known[key] = true
			}
			exists := func(kind, object string) {
				if !known[kind+" "+object] && !slices.Contains(preexisting, object) {
					t.Errorf("%s %s does not exist", kind, object)
				}
			}
			for _, o := range all {
				checkSelection(t, o, pods)
				if set, ok := o.(*appsv1.StatefulSet); ok {
					exists("Service", set.Spec.ServiceName)
				}
			}
			for pod, template := range pods {
				if account := template.Spec.ServiceAccountName; account != "" {
					exists("ServiceAccount", account)
				}
				for _, v := range template.Spec.Volumes {
					if v.ConfigMap != nil {
						exists("ConfigMap", v.ConfigMap.Name)
					}
					if v.Secret != nil {
						exists("Secret", v.Secret.SecretName)
					}
					if v.PersistentVolumeClaim != nil {
						exists("PersistentVolumeClaim", v.PersistentVolumeClaim.ClaimName)
					}
				}
				for _, c := range slices.Concat(template.Spec.InitContainers, template.Spec.Containers) {
					for _, e := range c.Env {
						if e.ValueFrom != nil && e.ValueFrom.SecretKeyRef != nil {
							exists("Secret", e.ValueFrom.SecretKeyRef.Name)
						}
					}
					checkMounts(t, pod, c, template.Spec.Volumes, claims(all, pod))
				}
			}
		})
	}
}

// checkSelection checks that a selector matches exactly one workload, and that a Service targets existing ports.
func checkSelection(t *testing.T, o runtime.Object, pods map[string]corev1.PodTemplateSpec) {
	t.Helper()
	var selector map[string]string
	var ports []intstr.IntOrString
	switch o := o.(type) {
	case *corev1.Service:
		selector = maps.Clone(o.Spec.Selector)
		for _, label := range []string{"role", "spilo-role", "primary", "serves"} { // set by the agents
			delete(selector, label)
		}
		for _, p := range o.Spec.Ports {
			if p.TargetPort.StrVal != "" {
				ports = append(ports, p.TargetPort)
			}
		}
	case *appsv1.StatefulSet:
		selector = o.Spec.Selector.MatchLabels
	case *appsv1.Deployment:
		selector = o.Spec.Selector.MatchLabels
	case *policyv1.PodDisruptionBudget:
		selector = o.Spec.Selector.MatchLabels
	case *networkingv1.NetworkPolicy:
		selector = o.Spec.PodSelector.MatchLabels
	default:
		return
	}
	name := o.(metav1.Object).GetName()
	var selected []string
	for pod, template := range pods {
		if !labels.SelectorFromSet(selector).Matches(labels.Set(template.Labels)) {
			continue
		}
		// Only a StatefulSet distinguishes between the sets of members.
		if _, isSet := o.(*appsv1.StatefulSet); isSet || cmp.Or(template.Labels["pgha/instance-set"], "main") == "main" {
			selected = append(selected, pod)
		}
		for _, port := range ports {
			if !slices.ContainsFunc(template.Spec.Containers, func(c corev1.Container) bool {
				return slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.Name == port.StrVal })
			}) {
				t.Errorf("%T %s: pods of %s have no port %s", o, name, pod, port.StrVal)
			}
		}
	}
	if len(selected) != 1 {
		t.Errorf("%T %s selects %q, want exactly one workload", o, name, selected)
	}
}

func claims(all []runtime.Object, name string) (out []string) {
	for _, o := range all {
		if set, ok := o.(*appsv1.StatefulSet); ok && set.Name == name {
			for _, c := range set.Spec.VolumeClaimTemplates {
				out = append(out, c.Name)
			}
		}
	}
	return out
}

func checkMounts(t *testing.T, pod string, c corev1.Container, volumes []corev1.Volume, claims []string) {
	t.Helper()
	paths := map[string]bool{}
	for _, m := range c.VolumeMounts {
		if paths[m.MountPath] {
			t.Errorf("pod %s, container %s: %s is mounted twice", pod, c.Name, m.MountPath)
		}
		paths[m.MountPath] = true
		if !slices.Contains(claims, m.Name) && !slices.ContainsFunc(volumes, func(v corev1.Volume) bool { return v.Name == m.Name }) {
			t.Errorf("pod %s, container %s: volume %s does not exist", pod, c.Name, m.Name)
		}
	}
}

// Most fields of a StatefulSet are immutable. Changing one makes `helm upgrade` fail.
func TestUpgrade_KeepsImmutableFields(t *testing.T) {
	t.Parallel()
	immutable := func(values string) map[string]appsv1.StatefulSetSpec {
		out := map[string]appsv1.StatefulSetSpec{}
		for _, o := range objects(t, values) {
			if set, ok := o.(*appsv1.StatefulSet); ok {
				spec := set.Spec
				spec.Replicas, spec.Template, spec.UpdateStrategy, spec.MinReadySeconds = nil, corev1.PodTemplateSpec{}, appsv1.StatefulSetUpdateStrategy{}, 0
				out[set.Name] = spec
			}
		}
		return out
	}
	before := immutable("")
	for _, values := range []string{
		"replicas: 5", "image: {tag: new}", "etcd: {replicas: 5}", "proxy: {replicas: 3}", "tls: {existingSecret: mine}", "fence: {network: true}",
		"podAnnotations: {a: b}", "nodeSelector: {a: b}", "zones: {spread: required}", "roleLabel: {name: spilo-role}", "scope: other",
		"credentials: {superuser: other}", "resources: {limits: {memory: 2Gi}}", "parameters: {work_mem: 8MB}", "access: {from: namespace}",
		"shutdown: true", "tags: {nosync: true}", "proxy: {maxReplicas: 4}", "sidecars: [{name: a}]", "commonLabels: {a: b}",
		"{backup: /backups/main, backupStorage: {volume: {enabled: true}, envSecret: mine}, podLabels: {a: b}}",
	} {
		if after := immutable(values); !reflect.DeepEqual(before, after) {
			t.Errorf("%s: %+v, before: %+v", values, after, before)
		}
	}
}
