package kube

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

const gib = 1 << 30

// resizeAdmission adds dry runs to the fake API server, and refuses resizes with a message if there is one.
type resizeAdmission struct {
	*kubetest.Server
	refusal string
}

func (a *resizeAdmission) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	switch {
	case r.Method == http.MethodPatch && a.refusal != "":
		http.Error(w, fmt.Sprintf(`{"message": %q}`, a.refusal), http.StatusForbidden)
	case !r.URL.Query().Has("dryRun"):
		return a.Server.RoundTrip(r)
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
		s, client := kubetest.New()
		admission, problems := &resizeAdmission{Server: s}, &lastProblems{}
		client.Connection.HTTP.Transport = admission
		size, free, leader := int64(10*gib), int64(gib/2), ""
		v := &Volumes{
			API: client, Pod: "pg-0", Problems: problems, Log: zap.NewNop(),
			Space: func(string) (int64, int64) { return size, free }, Leader: func() string { return leader },
		}
		policy := kubeclient.VolumePolicy{Volume: "data", Template: "data", Size: 10 * gib}
		check := func(step, want string) {
			t.Helper()
			s.SetPolicy(t, policy)
			err := v.reconcile(t.Context())
			c, _ := client.GetClaim(t.Context(), "data-pg-0")
			if got := fmt.Sprint(c.Spec.Resources.Requests.Storage) + problems.codes; got != want || err != nil {
				t.Errorf("%s: got %q, %v; want %q", step, got, err, want)
			}
		}
		s.SetClaim("data-pg-0", "10Gi", "10Gi")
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
		s.SetClaim("data-pg-0", "20Gi", "20Gi")
		check("the file system has not grown", "20Gi")
		time.Sleep(growthDelay)
		check("it never does", "20Gi volume_growth_failed")
		size = 20 * gib
		check("still low after growing", "24Gi")

		s.SetClaim("data-pg-0", "24Gi", "24Gi")
		s.SetClaim("data-pg-1", "50Gi", "50Gi")
		size, free = 24*gib, 5*gib
		check("enough space", "24Gi")
		leader = "pg-1"
		check("the leader's volume is larger", "30Gi")
		s.SetClaim("data-pg-0", "30Gi", "30Gi")
		size, free = 30*gib, gib
		check("at the limit", "30Gi volume_at_limit")
	})
}
