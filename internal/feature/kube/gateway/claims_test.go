package gateway

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

const gib = 1 << 30

func TestGateway_LimitsResizes(t *testing.T) {
	s, direct := kubetest.New()
	g := &gateway{api: direct, pod: "pg-0", roleLabel: "role"}
	s.SetPolicy(t, kubeclient.VolumePolicy{Volume: "data", Template: "data", Size: 10 * gib, MaxCapacity: 30 * gib})
	s.SetClaim("data-pg-0", "10Gi", "10Gi")
	s.SetClaim("data-pg-1", "10Gi", "10Gi")
	request := func(size string) string { return `{"spec":{"resources":{"requests":{"storage":"` + size + `"}}}}` }
	for _, tt := range []struct {
		claim, body string
		want        int
	}{
		{"data-pg-0", request("31Gi"), http.StatusBadRequest},
		{"data-pg-0", request("9Gi"), http.StatusBadRequest},
		{"data-pg-0", request("9999999Pi"), http.StatusBadRequest},
		{"data-pg-1", request("20Gi"), http.StatusBadRequest},
		{"data-pg-0", `{"metadata":{"finalizers":null},` + request("20Gi")[1:], http.StatusBadRequest},
		{"data-pg-0", request("30Gi"), http.StatusOK},
	} {
		w, before := httptest.NewRecorder(), s.Version
		g.handler().ServeHTTP(w,
			httptest.NewRequest(http.MethodPatch, fmt.Sprintf(kubeclient.ClaimsPath, "db")+tt.claim, strings.NewReader(tt.body)))
		if changed := s.Version != before; w.Code != tt.want || changed != (tt.want == http.StatusOK) {
			t.Errorf("%s %s: got %d %s, changed %t", tt.claim, tt.body, w.Code, w.Body, changed)
		}
	}
}
