package kube

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
)

const gib = 1 << 30

func (s *apiServer) setClaim(name, requested, capacity string) {
	type object = map[string]any
	s.objects["/api/v1/namespaces/db/persistentvolumeclaims/"+name] = object{
		"metadata": object{}, "status": object{"capacity": object{"storage": capacity}},
		"spec": object{"resources": object{"requests": object{"storage": requested}}},
	}
}

func (s *apiServer) setPolicy(t *testing.T, policy VolumePolicy) {
	t.Helper()
	text, err := json.Marshal([]VolumePolicy{policy})
	if err != nil {
		t.Fatal(err)
	}
	s.setRevision("1")
	merge(s.objects["/apis/apps/v1/namespaces/db/statefulsets/pg"],
		map[string]any{"metadata": map[string]any{"annotations": map[string]any{volumesAnnotation: string(text)}}})
}

// resizeAdmission adds dry runs to the fake API server, and refuses resizes with a message if there is one.
type resizeAdmission struct {
	*apiServer
	refusal string
}

func (a *resizeAdmission) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	switch {
	case r.Method == http.MethodPatch && a.refusal != "":
		respond(w, nil, &StatusError{http.StatusForbidden, a.refusal})
	case !r.URL.Query().Has("dryRun"):
		return a.apiServer.RoundTrip(r)
	}
	return w.Result(), nil
}

type lastProblems struct{ codes string }

func (l *lastProblems) Clear(source string) { l.Set(source) }
func (l *lastProblems) Set(_ string, problems ...problem.Problem) {
	l.codes = ""
	for _, p := range problems {
		l.codes += " " + string(p.Code)
		if strings.Contains(p.Summary, "storage class") {
			l.codes += " (class)"
		}
	}
}

func TestVolumes_GrowOneStepAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		admission, problems := &resizeAdmission{apiServer: s}, &lastProblems{}
		api.http.Transport = admission
		size, free, leader := int64(10*gib), int64(gib/2), ""
		v := &Volumes{
			API: api, Pod: "pg-0", Problems: problems, Log: zap.NewNop(),
			Space: func(string) (int64, int64) { return size, free }, Leader: func() string { return leader },
		}
		policy := VolumePolicy{Volume: "data", Template: "data", Size: 10 * gib}
		check := func(step, want string) {
			t.Helper()
			s.setPolicy(t, policy)
			err := v.reconcile(t.Context())
			c, _ := api.getClaim(t.Context(), "data-pg-0")
			if got := fmt.Sprint(c.Spec.Resources.Requests.Storage) + problems.codes; got != want || err != nil {
				t.Errorf("%s: got %q, %v; want %q", step, got, err, want)
			}
		}
		s.setClaim("data-pg-0", "10Gi", "10Gi")
		check("low without autoscaling", "10Gi")

		policy.Size, admission.refusal = 20*gib, "the storageclass that provisions the pvc must support resize"
		check("the class cannot expand", "10Gi volume_growth_failed (class)")
		policy.Size, free = 10*gib, 5*gib
		policy.MaxCapacity, policy.MinFreePercentage, policy.ScalingFactor = 30*gib, 10, 1.2
		check("autoscaling would fail", "10Gi volume_growth_failed (class)")
		admission.refusal = ""
		check("the class was corrected", "10Gi")
		policy.Size, admission.refusal = 20*gib, "exceeded quota"
		check("another refusal", "10Gi volume_growth_failed")
		admission.refusal = ""
		check("a larger size", "20Gi")

		free = gib / 2
		check("the driver has not expanded the volume", "20Gi")
		s.setClaim("data-pg-0", "20Gi", "20Gi")
		check("the file system has not grown", "20Gi")
		time.Sleep(growthDelay)
		check("it never does", "20Gi volume_growth_failed")
		size = 20 * gib
		check("still low after growing", "24Gi")

		s.setClaim("data-pg-0", "24Gi", "24Gi")
		s.setClaim("data-pg-1", "50Gi", "50Gi")
		size, free = 24*gib, 5*gib
		check("enough space", "24Gi")
		leader = "pg-1"
		check("the leader's volume is larger", "30Gi")
		s.setClaim("data-pg-0", "30Gi", "30Gi")
		size, free = 30*gib, gib
		check("at the limit", "30Gi volume_at_limit")
	})
}

func TestGateway_LimitsResizes(t *testing.T) {
	s, direct := newServer(t)
	direct.pod = "pg-0"
	s.setPolicy(t, VolumePolicy{Volume: "data", Template: "data", Size: 10 * gib, MaxCapacity: 30 * gib})
	s.setClaim("data-pg-0", "10Gi", "10Gi")
	s.setClaim("data-pg-1", "10Gi", "10Gi")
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
		w, before := httptest.NewRecorder(), s.version
		direct.Gateway("role", "").ServeHTTP(w,
			httptest.NewRequest(http.MethodPatch, fmt.Sprintf(claimsPath, "db")+tt.claim, strings.NewReader(tt.body)))
		if changed := s.version != before; w.Code != tt.want || changed != (tt.want == http.StatusOK) {
			t.Errorf("%s %s: got %d %s, changed %t", tt.claim, tt.body, w.Code, w.Body, changed)
		}
	}
}

func TestQuantity_Notations(t *testing.T) {
	for text, want := range map[string]string{"1.5Gi": "1536Mi", "1G": "1000000000", "2e3": "2000", "1024000m": "1Ki", "2Ti": "2Ti"} {
		var q quantity
		if err := q.UnmarshalText([]byte(text)); err != nil || q.String() != want {
			t.Errorf("%s: got %s, %v; want %s", text, q, err, want)
		}
	}
}
