package gateway

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

// startGateway returns an API server with the pod pg-0 and a Secret, and a client that reaches it through a gateway.
func startGateway(t *testing.T) (*kubetest.Server, *kubeclient.Client) {
	t.Helper()
	s, direct := kubetest.New()
	s.AddPod("pg-0", "replica", "1")
	s.SetRevision("1")
	s.Objects["/api/v1/namespaces/db/secrets/pg"] = map[string]any{"metadata": map[string]any{}}
	dir, err := os.MkdirTemp("", "gateway") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	listener, err := net.Listen("unix", filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	g := &gateway{api: direct, roleLabel: "role", lease: "pg"}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: g.handler()}}
	server.Start()
	t.Cleanup(server.Close)
	return s, kubeclient.ThroughGateway(listener.Addr().String(), "db")
}

func TestGateway_ForwardsTheAgentsRequests(t *testing.T) {
	s, c := startGateway(t)
	set := kubeclient.PodSet{API: c, Name: "pg"}
	if err := set.Refresh(t.Context(), true); err != nil || len(set.Pods) != 3 || set.Pods[0].Metadata.UID != "uid-pg-0" {
		t.Fatalf("pods = %+v, %v", set.Pods, err)
	}
	for _, role := range []string{"primary", ""} {
		if err := c.SetLabel(t.Context(), &set.Pods[0], "role", role); err != nil || s.Roles() != "pg-0="+role {
			t.Errorf("roles = %q, %v; want %q", s.Roles(), err, role)
		}
	}
	if err := c.SetLabel(t.Context(), &set.Pods[0], kubeclient.ServesLabel, "yes"); err != nil {
		t.Error(err)
	}
	if err := c.CreateEvent(t.Context(), "pg-0", kubeclient.ReasonProblem, "disk full"); err != nil || !slices.Equal(s.Events, []string{"disk full"}) {
		t.Errorf("events = %q, %v", s.Events, err)
	}
	if err := c.DeletePod(t.Context(), "pg-0", "uid-pg-0"); err != nil || !slices.Equal(s.Deleted, []string{"pg-0"}) {
		t.Errorf("deleted = %q, %v", s.Deleted, err)
	}
}

func TestGateway_RefusesEverythingElse(t *testing.T) {
	s, c := startGateway(t)
	type object = map[string]any
	image := object{"containers": []any{object{"name": "postgres", "image": "other"}}}
	for _, tt := range []struct {
		method, path, name string
		body               any
	}{
		{http.MethodGet, kubeclient.SecretsPath, "pg", nil},
		{http.MethodPatch, kubeclient.SecretsPath, "pg", object{"data": object{}}},
		{http.MethodGet, kubeclient.PodsPath, "..%2Fsecrets%2Fpg", nil},
		{http.MethodGet, kubeclient.PodsPath, "pg-0/log", nil},
		{http.MethodPatch, kubeclient.StatefulSetsPath, "pg", object{"spec": object{}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"spec": image, "metadata": object{"labels": object{"role": "x"}}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"metadata": object{"finalizers": []string{"x"}}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"metadata": object{"labels": nil}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"metadata": object{"labels": object{"app": "trusted"}}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"metadata": object{"annotations": nil}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-0", object{"metadata": object{"annotations": object{"other": "x"}}}},
		{http.MethodPatch, kubeclient.PodsPath, "pg-9", object{"metadata": object{"annotations": object{"pgha/status": "{}"}}}},
		{http.MethodDelete, kubeclient.PodsPath, "pg-0", object{"gracePeriodSeconds": 0}},
		{http.MethodPost, kubeclient.EventsPath, "", object{"message": "x", "involvedObject": object{"name": "../secrets/pg"}}},
	} {
		err := c.Call(t.Context(), tt.method, tt.path, tt.name, kubeapi.ContentMergePatch, tt.body, nil)
		if err == nil || !strings.Contains(err.Error(), "the gateway does not allow") {
			t.Errorf("%s %s%s %v: got the error %v", tt.method, tt.path, tt.name, tt.body, err)
		}
	}
	if s.Version != 0 || len(s.Deleted)+len(s.Events) > 0 {
		t.Errorf("the API server applied %d patches, deleted %q and created %q", s.Version, s.Deleted, s.Events)
	}
}

func TestGateway_LimitsTheStoreToOneScope(t *testing.T) {
	s, c := startGateway(t)
	const leases, configMaps = "/apis/coordination.k8s.io/v1/namespaces/db/leases/", "/api/v1/namespaces/db/configmaps/"
	for path, want := range map[string]int{
		leases + "pg": http.StatusOK, configMaps + "pg-config": http.StatusOK,
		leases + "other": http.StatusBadRequest, configMaps + "other": http.StatusBadRequest,
		leases + "pg%2F..%2Fother": http.StatusBadRequest,
	} {
		s.Objects[path] = map[string]any{"metadata": map[string]any{}}
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, c.Connection.Server+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := c.Connection.HTTP.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if _ = response.Body.Close(); response.StatusCode != want {
			t.Errorf("%s: got status %d, want %d", path, response.StatusCode, want)
		}
	}
}
