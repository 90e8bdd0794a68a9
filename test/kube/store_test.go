package kube_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestStore_KubernetesNeedsOneLeaseAndNoOtherPod(t *testing.T) {
	t.Parallel()
	all := objects(t, examples(t)["store-kubernetes"])
	if sets := statefulSets(all); len(sets) != 1 {
		t.Errorf("the release has %d StatefulSets", len(sets))
	}
	for _, verb := range []string{"get", "watch", "create", "update"} {
		if !agentsMay(all, verb, "leases", "db.pg-pgha") || agentsMay(all, verb, "leases", "other") {
			t.Errorf("%s is not limited to the cluster's Lease", verb)
		}
	}
	if agentsMay(all, "delete", "leases", "db.pg-pgha") {
		t.Error("the agents have a permission that they do not need")
	}
	withEtcd := podTemplates(objects(t, ""))["pg-pgha"].Spec.Containers[1].Args
	if slices.ContainsFunc(withEtcd, func(arg string) bool { return strings.HasPrefix(arg, "--lease") }) {
		t.Errorf("with etcd, the gateway has the arguments %q", withEtcd)
	}
	containers := podTemplates(all)["pg-pgha"].Spec.Containers
	if !slices.Contains(containers[1].Args, "--lease=db.pg-pgha") {
		t.Errorf("the gateway has the arguments %q", containers[1].Args)
	}
	dir := writeConfigMap(t, all)
	c, err := config.Load(filepath.Join(dir, "pgha.yml"), entrypoint(t, dir, environment(containers[0])))
	if err != nil {
		t.Fatal(err)
	}
	if c.Kubernetes == nil || c.Pgha.BootstrapMembers != 2 || c.Pgha.Installation != "db/pg-pgha" {
		t.Errorf("got %+v, %d members, installation %q", c.Kubernetes, c.Pgha.BootstrapMembers, c.Pgha.Installation)
	}
}

// A container's CPU request is its share of a busy node, and the gateway forwards the lease renewals.
func TestStore_GatewayIsNotStarved(t *testing.T) {
	t.Parallel()
	gateway := podTemplates(objects(t, examples(t)["store-kubernetes"]))["pg-pgha"].Spec.Containers[1]
	if cpu := gateway.Resources.Requests.Cpu(); cpu.MilliValue() < 100 {
		t.Errorf("%s requests %s CPU", gateway.Name, cpu)
	}
}
