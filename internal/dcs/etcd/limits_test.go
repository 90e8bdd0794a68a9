package etcd_test

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
)

func TestLoad_ReplacesExcessiveValues(t *testing.T) {
	nd := startCluster(t, 1)[0]
	s, err := etcd.New(etcd.Options{Endpoints: []string{nd.client}, BasePath: "/limits"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	values := map[string]string{
		dcs.KeyConfig:             `{"x":` + strings.Repeat("[", 5000) + strings.Repeat("]", 5000) + "}",
		dcs.PrefixMembers + "big": `{"state":"` + strings.Repeat("x", 1<<20) + `"}`,
		dcs.PrefixMembers + "ok":  `{"tags":{"a":[1]}}`,
	}
	for key, value := range values {
		if _, err := s.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}}); err != nil {
			t.Fatal(err)
		}
	}
	snapshot, err := s.Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for key, value := range values {
		kv, found := snapshot.Get(key)
		if kept := string(kv.Value) == value; !found || kept != strings.HasSuffix(key, "ok") || len(kv.Value) > 100 {
			t.Errorf("%s: found %v, value %.60q", key, found, kv.Value)
		}
	}
}
