package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestLoad_KubernetesAndZooKeeper(t *testing.T) {
	const labels, zooKeeper = "PATRONI_KUBERNETES_LABELS={application: patroni}", "PATRONI_ZOOKEEPER_HOSTS=z"
	for _, tc := range []struct {
		environ                     []string
		namespace, warning, problem string
	}{
		{environ: []string{labels, "PATRONI_NAMESPACE=db"}, namespace: "db"},
		{environ: []string{"PATRONI_KUBERNETES_NAMESPACE=db", "PATRONI_NAMESPACE=db"}, namespace: "db"},
		{environ: []string{"PATRONI_KUBERNETES_NAMESPACE=db", "PATRONI_NAMESPACE=/service"}, namespace: "db"},
		{environ: []string{"PATRONI_KUBERNETES_NAMESPACE=db", "PATRONI_NAMESPACE=other"}, problem: "conflicts with kubernetes.namespace"},
		{environ: []string{labels}, warning: "Patroni uses the namespace"},
		{environ: []string{zooKeeper, "PATRONI_ZOOKEEPER_SET_ACLS={CN=pgha: [read, BOGUS]}"}, problem: "BOGUS"},
	} {
		environ := slices.DeleteFunc(least(), func(s string) bool { return strings.HasPrefix(s, "PATRONI_ETCD3") })
		c, err := Load("", append(environ, tc.environ...))
		switch {
		case err != nil || tc.problem != "":
			if tc.problem == "" || !strings.Contains(fmt.Sprint(err), tc.problem) {
				t.Errorf("%q: got error %v, want %q", tc.environ, err, tc.problem)
			}
		case c.Kubernetes.Namespace != tc.namespace || !strings.Contains(fmt.Sprint(c.Warnings), tc.warning):
			t.Errorf("%q: got namespace %q and warnings %v", tc.environ, c.Kubernetes.Namespace, c.Warnings)
		}
	}
}

func TestValidate_WarnsWithoutBootstrapMembers(t *testing.T) {
	for members, want := range map[int]bool{0: true, 2: false} {
		v := validator{c: &Config{ZooKeeper: &ZooKeeper{}, Bootstrap: &Bootstrap{}, Pgha: Pgha{BootstrapMembers: members}}}
		v.documentStoreBootstrap()
		if got := strings.Contains(fmt.Sprint(v.c.Warnings), "may create an empty cluster"); got != want {
			t.Errorf("with %d members: got warnings %v", members, v.c.Warnings)
		}
	}
}
