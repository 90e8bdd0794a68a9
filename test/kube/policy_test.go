package kube_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
)

// client is the source of a connection. where is "here" (the release's namespace), "elsewhere" (another namespace) or
// "outside" (not a pod).
type client struct {
	labels labels.Set
	where  string
}

// componentLabels returns the labels by which the chart selects the pods of a component of release "pg".
func componentLabels(component string) labels.Set {
	return labels.Set{"app.kubernetes.io/instance": "pg", "pgha/cluster": "pg-pgha", "app.kubernetes.io/component": component}
}

// allows reports whether the NetworkPolicies allow a client to reach a port of a component's pods.
func allows(t *testing.T, all []runtime.Object, c client, component string, port int32) bool {
	t.Helper()
	matches := func(s *metav1.LabelSelector, set labels.Set) bool {
		selector, err := metav1.LabelSelectorAsSelector(s)
		if err != nil {
			t.Fatal(err)
		}
		return selector.Matches(set)
	}
	matchesPeer := func(from networkingv1.NetworkPolicyPeer) bool {
		switch {
		case from.IPBlock != nil:
			return c.where == "outside"
		case c.where == "outside", from.NamespaceSelector == nil && c.where != "here":
			return false
		}
		return from.PodSelector == nil || matches(from.PodSelector, c.labels)
	}
	for _, o := range all {
		p, ok := o.(*networkingv1.NetworkPolicy)
		if !ok || !matches(&p.Spec.PodSelector, componentLabels(component)) {
			continue
		}
		return slices.ContainsFunc(p.Spec.Ingress, func(r networkingv1.NetworkPolicyIngressRule) bool {
			return slices.ContainsFunc(r.Ports, func(p networkingv1.NetworkPolicyPort) bool { return p.Port.IntVal == port }) && slices.ContainsFunc(r.From, matchesPeer)
		})
	}
	t.Fatalf("no NetworkPolicy selects %s", component)
	return false
}

func TestNetworkPolicy_AllowedPorts(t *testing.T) {
	t.Parallel()
	releasePod := func(component string) client {
		return client{componentLabels(component), "here"}
	}
	shop, remote, prometheus := client{labels.Set{"app": "shop"}, "here"}, client{labels.Set{"app": "shop"}, "elsewhere"}, client{labels.Set{"app": "prometheus"}, "here"}
	for _, tt := range []struct {
		values    string
		source    client
		component string
		ports     []int32 // of 5432, 5433, 8008, 7000, 2379, 2380 and 8432
	}{
		{"", shop, "proxy", []int32{5432, 5433}},
		{"", remote, "proxy", []int32{5432, 5433}},
		{"", client{nil, "outside"}, "proxy", nil},
		{"service: {type: LoadBalancer}", client{nil, "outside"}, "proxy", []int32{5432, 5433}},
		{"access: {from: namespace}", shop, "proxy", []int32{5432, 5433}},
		{"access: {from: namespace}", remote, "proxy", nil},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", shop, "proxy", []int32{5432, 5433}},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", prometheus, "proxy", nil},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", releasePod("test"), "proxy", []int32{5432, 5433}},
		// The agents probe port 7000. Without this rule no proxy ever joins the Service.
		{"", releasePod("member"), "proxy", []int32{5432, 5433, 7000}},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", releasePod("member"), "proxy", []int32{7000}},
		{"", shop, "member", []int32{5432}},
		{"", shop, "etcd", nil},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", releasePod("member"), "member", []int32{5432, 8008, 8432}},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}]}", releasePod("proxy"), "member", []int32{5432, 8008}},
		{"", releasePod("member"), "etcd", []int32{2379}},
		{"", releasePod("proxy"), "etcd", nil},
		{"", releasePod("etcd"), "etcd", []int32{2379, 2380}},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}], monitoring: [{podSelector: {matchLabels: {app: prometheus}}}]}", prometheus, "member", []int32{8008}},
		{"access: {from: [{podSelector: {matchLabels: {app: shop}}}], monitoring: [{podSelector: {matchLabels: {app: prometheus}}}]}", prometheus, "proxy", []int32{7000}},
	} {
		var reached []int32
		all := objects(t, tt.values)
		for _, port := range []int32{5432, 5433, 8008, 7000, 2379, 2380, 8432} {
			if allows(t, all, tt.source, tt.component, port) {
				reached = append(reached, port)
			}
		}
		if !slices.Equal(reached, tt.ports) {
			t.Errorf("{%s}: %v reaches ports %v of %s, want %v", tt.values, tt.source, reached, tt.component, tt.ports)
		}
	}
}

// Every node can be drained, but two pods of one component are never evicted together.
func TestDisruptionBudget_AllowsOneEviction(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][]string{
		"": {"pg-pgha", "pg-pgha-etcd", "pg-pgha-proxy"},
		"{replicas: 1, etcd: {replicas: 1}, proxy: {replicas: 1}}":          nil,
		"{replicas: 2, etcd: {hosts: ['a:2379']}, proxy: {enabled: false}}": {"pg-pgha"},
	} {
		var got []string
		for _, o := range objects(t, values) {
			if b, ok := o.(*policyv1.PodDisruptionBudget); ok {
				got = append(got, b.Name)
				if b.Spec.MaxUnavailable.IntVal != 1 || b.Spec.MinAvailable != nil {
					t.Errorf("{%s}: %s: %+v", values, b.Name, b.Spec)
				}
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("{%s}: budgets %v, want %v", values, got, want)
		}
	}
}

func TestPods_SpreadAcrossNodesAndZones(t *testing.T) {
	t.Parallel()
	const custom = "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: []}}"
	for _, tt := range []struct {
		values, pod string
		want        string // by nodes, by zones
	}{
		{"", "pg-pgha", "preferred preferred"},
		{"", "pg-pgha-etcd", "preferred preferred"},
		{"antiAffinity: required", "pg-pgha", "required preferred"},
		{"antiAffinity: required", "pg-pgha-etcd", "required preferred"},
		{"antiAffinity: required", "pg-pgha-proxy", "preferred preferred"},
		{"zones: {spread: required}", "pg-pgha", "preferred required"},
		{"zones: {spread: required}", "pg-pgha-etcd", "preferred required"},
		{"zones: {spread: required}", "pg-pgha-proxy", "preferred preferred"},
		{custom, "pg-pgha", "custom"},
		{custom, "pg-pgha-etcd", "preferred preferred"},
	} {
		spec, got := podTemplates(objects(t, tt.values))[tt.pod].Spec, "custom"
		if a := spec.Affinity.PodAntiAffinity; a != nil {
			got = "preferred"
			terms := a.RequiredDuringSchedulingIgnoredDuringExecution
			if len(terms) > 0 {
				got = "required"
			} else {
				terms = []corev1.PodAffinityTerm{a.PreferredDuringSchedulingIgnoredDuringExecution[0].PodAffinityTerm}
			}
			if terms[0].TopologyKey != "kubernetes.io/hostname" {
				t.Errorf("{%s}: %s: %+v", tt.values, tt.pod, terms)
			}
		}
		for _, c := range spec.TopologySpreadConstraints {
			got += map[corev1.UnsatisfiableConstraintAction]string{corev1.DoNotSchedule: " required", corev1.ScheduleAnyway: " preferred"}[c.WhenUnsatisfiable]
		}
		if got != tt.want {
			t.Errorf("{%s}: %s: %s, want %s", tt.values, tt.pod, got, tt.want)
		}
	}
}

func TestNotes_WarnAboutRiskyValues(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ values, message string }{
		{"", ""},
		{"replicas: 1", "replicas: 3"},
		{"etcd: {replicas: 1}", "etcd.replicas: 3"},
		{"resources: {limits: {cpu: 2, memory: 1Gi}}", "resources.limits.cpu=2"},
		{"resources: {requests: {memory: 512Mi}}", "(512Mi) differs from the limit (1Gi)"},
		{"{service: {type: LoadBalancer}, access: {from: namespace}}", "access.from=cluster"},
		{"fence: {network: true}", "pod-security.kubernetes.io/enforce=privileged"},
	} {
		notes := renderNotes(t, tt.values)
		want := 1
		if tt.message == "" {
			want = 0
		}
		if !strings.Contains(notes, "pg-pgha.db.svc:5432") || strings.Count(notes, "WARNING: ")+strings.Count(notes, "NOTE: ") != want || !strings.Contains(notes, tt.message) {
			t.Errorf("{%s}: want %d warnings, with %q:\n%s", tt.values, want, tt.message, notes)
		}
	}
}

// A terminating agent runs a checkpoint to speed up the handover, then the before_stop script, then a clean shutdown.
// Each step times out after one minute.
func TestGracePeriod_CoversCleanShutdown(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		for _, o := range objects(t, values) {
			if set, ok := o.(*appsv1.StatefulSet); ok && slices.Contains(slices.Collect(maps.Values(set.Spec.Template.Labels)), "member") {
				if grace := *set.Spec.Template.Spec.TerminationGracePeriodSeconds; grace < 3*60+5 {
					t.Errorf("%s: a member is killed after %d s", name, grace)
				}
			}
		}
	}
}
