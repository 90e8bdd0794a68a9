package gateway

import (
	"net/http"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

func TestGateway_LimitsAccessToSecrets(t *testing.T) {
	s, c := startGateway(t)
	type object = map[string]any
	const role, members = "shop.pg.example", "pg-credentials"
	for name, annotations := range map[string]object{role: {kubeclient.RoleAnnotation: "shop"}, members: {kubeclient.MemberAnnotation: "true"}} {
		s.Objects["/api/v1/namespaces/db/secrets/"+name] = object{"metadata": object{"annotations": annotations}}
	}
	for _, tt := range []struct {
		method, name string
		body         any
	}{
		{http.MethodGet, members, nil},
		{http.MethodGet, "..%2Fpods%2Fpg-0", nil},
		{http.MethodDelete, role, nil},
		{http.MethodPatch, members, object{"data": object{"admin": "eA=="}}},
		{http.MethodPatch, members, object{"data": object{credential.KeySuperuser: nil}}},
		{http.MethodPatch, members, object{"metadata": object{"annotations": object{kubeclient.RoleAnnotation: "x"}}}},
		{http.MethodPatch, role, object{"data": nil}},
		{http.MethodPatch, role, object{"data": object{"other": "eA=="}}},
		{http.MethodPatch, role, object{"data": object{"password": make([]byte, 1025)}}},
		{http.MethodPatch, role, object{"data": object{"uri": make([]byte, 7<<10)}}},
		{http.MethodPatch, members, object{"data": object{credential.KeySuperuser: make([]byte, 1025)}}},
	} {
		err := c.Call(t.Context(), tt.method, kubeclient.SecretsPath, tt.name, kubeapi.ContentMergePatch, tt.body, nil)
		if err == nil || !strings.Contains(err.Error(), "the gateway does not allow") || s.Version != 0 {
			t.Fatalf("%s %s %v: got the error %v after %d patches", tt.method, tt.name, tt.body, err, s.Version)
		}
	}
	for name, key := range map[string]string{role: "password", members: credential.KeySuperuser} {
		if err := c.PatchSecret(t.Context(), name, map[string][]byte{key: []byte("new")}); err != nil {
			t.Error(err)
		}
	}
	if data, err := c.RoleSecret(t.Context(), role, "shop"); err != nil || string(data["password"]) != "new" {
		t.Errorf("got %q, %v", data, err)
	}
	if _, err := c.RoleSecret(t.Context(), role, "Shop"); err == nil {
		t.Error("another role could use the Secret")
	}
}
