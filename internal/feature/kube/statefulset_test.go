package kube

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestRollingUpdate_SpansInstanceSets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		const sets = "/apis/apps/v1/namespaces/db/statefulsets/"
		s.SetRevision("r2")
		kubetest.Merge(s.Objects[sets+"pg"], map[string]any{
			"metadata": map[string]any{"annotations": map[string]any{kubeclient.SetsAnnotation: "pg,pg-reports"}},
		})
		s.AddPod("pg-0", "", "r2")
		s.AddPod("pg-1", "", "r1")
		s.AddPod("pg-2", "", "r2")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-2", "pg-reports-0")
		run(t, client, c)
		check := func(step, roles, deleted string) {
			t.Helper()
			time.Sleep(3 * leaderSyncInterval)
			s.Lock()
			got := strings.Join(slices.Clone(s.Deleted), " ")
			s.Unlock()
			if got != deleted || s.Roles() != roles {
				t.Errorf("%s: deleted %q with roles %q, want %q and %q", step, got, s.Roles(), deleted, roles)
			}
		}
		check("the other set does not exist yet", "pg-0=replica pg-1=primary pg-2=replica", "")

		s.AddPod("pg-reports-0", "", "x1")
		s.Lock()
		s.Objects[sets+"pg-reports"] = map[string]any{
			"spec": map[string]any{"replicas": 1}, "status": map[string]any{"updateRevision": "x2"},
		}
		s.Unlock()
		check("its standby is outdated", "pg-0=replica pg-1=primary pg-2=replica", "pg-reports-0")

		s.AddPod("pg-reports-0", "", "x2")
		check("its standby is up to date", "pg-0=replica pg-2=replica pg-reports-0=replica", "pg-reports-0 pg-1")
	})
}
