package ctlcmd

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestApplyDCSURL_ReplacesTheConfiguredStore(t *testing.T) {
	s := settings{zookeeper: &config.ZooKeeper{Hosts: []string{"old:2181"}, UseSSL: true}}
	apply := func(url string) {
		t.Helper()
		if err := s.applyDCSURL(url); err != nil {
			t.Fatal(err)
		}
	}
	apply("zookeeper://a,b:2182/pg")
	if z := s.zookeeper; !slices.Equal(z.Hosts, []string{"a:2181", "b:2182"}) || !z.UseSSL || s.namespace != "/pg" {
		t.Errorf("got %+v in namespace %s", z, s.namespace)
	}
	apply("kubernetes://production/databases")
	if k := s.kubernetes; k.Context != "production" || k.Namespace != "databases" || s.zookeeper != nil {
		t.Errorf("got %+v and %+v", k, s.zookeeper)
	}
	apply("kubernetes:///databases")
	if k := s.kubernetes; k.Context != "" || k.Namespace != "databases" {
		t.Errorf("got %+v", k)
	}
	apply("etcd3://a:2379")
	if s.kubernetes != nil || s.zookeeper != nil {
		t.Errorf("got %+v and %+v, want etcd", s.kubernetes, s.zookeeper)
	}
}
