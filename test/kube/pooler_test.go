package kube_test

import (
	"reflect"
	"slices"
	"testing"

	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
)

const withPooler = "pooler: {enabled: true}\n"

func TestPooler_PassesAnySetting(t *testing.T) {
	t.Parallel()
	all := objects(t, `pooler: {enabled: true, poolMode: session, settings: {
  max_client_conn: 2000000, server_check_delay: 0.5, tcp_keepalive: true, ignore_startup_parameters: "a,b"}}`)
	args := podTemplates(all)["pg-pgha-pooler"].Spec.Containers[0].Args
	for _, want := range []string{
		"--pool-mode=session", "--set=max_client_conn=2000000", "--set=server_check_delay=0.5", "--set=tcp_keepalive=1",
		"--set=ignore_startup_parameters=a,b",
	} {
		if !slices.Contains(args, want) {
			t.Errorf("%s is missing from %q", want, args)
		}
	}
	if !slices.ContainsFunc(all, func(o runtime.Object) bool {
		budget, ok := o.(*policyv1.PodDisruptionBudget)
		return ok && budget.Name == "pg-pgha-pooler"
	}) {
		t.Error("the poolers have no disruption budget")
	}
}

func TestPooler_ClientsReachNoSecretOfTheMembers(t *testing.T) {
	t.Parallel()
	for _, values := range []string{withPooler, examples(t)["everything"]} {
		for _, template := range podTemplates(objects(t, values)) {
			if template.Labels["app.kubernetes.io/component"] != "pooler" {
				continue
			}
			for _, c := range template.Spec.Containers {
				for _, e := range c.Env {
					if e.ValueFrom == nil {
						continue
					}
					if ref := e.ValueFrom.SecretKeyRef; ref != nil && ref.Key != "pooler" {
						t.Errorf("container %s has the key %s", c.Name, ref.Key)
					}
				}
			}
			for _, v := range template.Spec.Volumes {
				if s := v.Secret; s != nil && s.SecretName != "mine" && (len(s.Items) != 1 || s.Items[0].Key != "ca.crt") {
					t.Errorf("the pooler mounts more than the CA's certificate: %+v", s)
				}
			}
		}
	}
}

func TestPooler_AllowedPorts(t *testing.T) {
	t.Parallel()
	pod := func(component string) client {
		return client{componentLabels(component), "here"}
	}
	const restricted = withPooler + `access: {from: [{podSelector: {matchLabels: {app: shop}}}],
  monitoring: [{podSelector: {matchLabels: {app: prometheus}}}]}`
	const external = "pooler: {enabled: true, service: {type: LoadBalancer}}"
	for _, tt := range []struct {
		values    string
		source    client
		component string
		ports     []int32
	}{
		{restricted, client{labels.Set{"app": "shop"}, "here"}, "pooler", []int32{6432}},
		{restricted, client{labels.Set{"app": "prometheus"}, "here"}, "pooler", []int32{9127}},
		{restricted, pod("member"), "pooler", []int32{6432, 9127}},
		{restricted, pod("pooler"), "member", []int32{5432, 8008}},
		{restricted, pod("pooler"), "etcd", nil},
		{withPooler, client{nil, "outside"}, "pooler", nil},
		{external, client{nil, "outside"}, "pooler", []int32{6432}},
		{external, client{nil, "outside"}, "member", nil},
	} {
		all := objects(t, tt.values)
		reached := slices.DeleteFunc([]int32{2379, 5432, 5433, 6432, 7000, 8008, 9127}, func(port int32) bool {
			return !allows(t, all, tt.source, tt.component, port)
		})
		if !slices.Equal(reached, tt.ports) {
			t.Errorf("{%s}: %v reaches ports %v of %s, want %v", tt.values, tt.source, reached, tt.component, tt.ports)
		}
	}
}

// Replacing a pooler disconnects its clients.
func TestPooler_PinnedImageKeepsThePods(t *testing.T) {
	t.Parallel()
	const pinned = "pooler: {enabled: true, image: {tag: old}}\n"
	before := podTemplates(objects(t, pinned))
	after := podTemplates(objects(t, pinned+"image: {tag: new}\nreplicas: 5\nparameters: {work_mem: 8MB}"))
	if !reflect.DeepEqual(before["pg-pgha-pooler"], after["pg-pgha-pooler"]) {
		t.Error("the pooler pods are replaced")
	}
	if image := after["pg-pgha"].Spec.Containers[0].Image; image != "pgha:new" {
		t.Errorf("the members have the image %s", image)
	}
}
