package kube

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// startGateway returns an API server with the pod pg-0 and a Secret, and a client that reaches it through a gateway.
func startGateway(t *testing.T) (*apiServer, *Client) {
	t.Helper()
	s, direct := newServer(t)
	s.addPod("pg-0", "replica", "1")
	s.setRevision("1")
	s.objects["/api/v1/namespaces/db/secrets/pg"] = map[string]any{"metadata": map[string]any{}}
	dir, err := os.MkdirTemp("", "gateway") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	listener, err := net.Listen("unix", filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: direct.Gateway("role", "pg")}}
	server.Start()
	t.Cleanup(server.Close)
	return s, ThroughGateway(listener.Addr().String(), "db")
}

func TestGateway_ForwardsTheAgentsRequests(t *testing.T) {
	s, c := startGateway(t)
	set := podSet{api: c, name: "pg"}
	if err := set.refresh(t.Context(), true); err != nil || len(set.pods) != 3 || set.pods[0].Metadata.UID != "uid-pg-0" {
		t.Fatalf("pods = %+v, %v", set.pods, err)
	}
	for _, role := range []string{"primary", ""} {
		if err := c.setLabel(t.Context(), &set.pods[0], "role", role); err != nil || s.roles() != "pg-0="+role {
			t.Errorf("roles = %q, %v; want %q", s.roles(), err, role)
		}
	}
	if err := c.setLabel(t.Context(), &set.pods[0], servesLabel, "yes"); err != nil {
		t.Error(err)
	}
	if err := c.CreateEvent(t.Context(), "pg-0", ReasonProblem, "disk full"); err != nil || !slices.Equal(s.events, []string{"disk full"}) {
		t.Errorf("events = %q, %v", s.events, err)
	}
	if err := c.deletePod(t.Context(), "pg-0", "uid-pg-0"); err != nil || !slices.Equal(s.deleted, []string{"pg-0"}) {
		t.Errorf("deleted = %q, %v", s.deleted, err)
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
		{http.MethodGet, secretsPath, "pg", nil},
		{http.MethodPatch, secretsPath, "pg", object{"data": object{}}},
		{http.MethodGet, podsPath, "..%2Fsecrets%2Fpg", nil},
		{http.MethodGet, podsPath, "pg-0/log", nil},
		{http.MethodPatch, statefulSetsPath, "pg", object{"spec": object{}}},
		{http.MethodPatch, podsPath, "pg-0", object{"spec": image, "metadata": object{"labels": object{"role": "x"}}}},
		{http.MethodPatch, podsPath, "pg-0", object{"metadata": object{"finalizers": []string{"x"}}}},
		{http.MethodPatch, podsPath, "pg-0", object{"metadata": object{"labels": nil}}},
		{http.MethodPatch, podsPath, "pg-0", object{"metadata": object{"labels": object{"app": "trusted"}}}},
		{http.MethodPatch, podsPath, "pg-0", object{"metadata": object{"annotations": nil}}},
		{http.MethodPatch, podsPath, "pg-0", object{"metadata": object{"annotations": object{"other": "x"}}}},
		{http.MethodPatch, podsPath, "pg-9", object{"metadata": object{"annotations": object{"pgha/status": "{}"}}}},
		{http.MethodDelete, podsPath, "pg-0", object{"gracePeriodSeconds": 0}},
		{http.MethodPost, eventsPath, "", object{"message": "x", "involvedObject": object{"name": "../secrets/pg"}}},
	} {
		err := c.call(t.Context(), tt.method, tt.path, tt.name, contentMergePatch, tt.body, nil)
		if err == nil || !strings.Contains(err.Error(), "the gateway does not allow") {
			t.Errorf("%s %s%s %v: got the error %v", tt.method, tt.path, tt.name, tt.body, err)
		}
	}
	if s.version != 0 || len(s.deleted)+len(s.events) > 0 {
		t.Errorf("the API server applied %d patches, deleted %q and created %q", s.version, s.deleted, s.events)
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
		s.objects[path] = map[string]any{"metadata": map[string]any{}}
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, c.base+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := c.http.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if _ = response.Body.Close(); response.StatusCode != want {
			t.Errorf("%s: got status %d, want %d", path, response.StatusCode, want)
		}
	}
}
