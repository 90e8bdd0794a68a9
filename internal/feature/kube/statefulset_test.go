package kube

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestRollingUpdate_SpansInstanceSets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := newServer(t)
		const sets = "/apis/apps/v1/namespaces/db/statefulsets/"
		s.setRevision("r2")
		merge(s.objects[sets+"pg"], map[string]any{
			"metadata": map[string]any{"annotations": map[string]any{setsAnnotation: "pg,pg-reports"}},
		})
		s.addPod("pg-0", "", "r2")
		s.addPod("pg-1", "", "r1")
		s.addPod("pg-2", "", "r2")
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-2", "pg-reports-0")
		run(t, api, c)
		check := func(step, roles, deleted string) {
			t.Helper()
			time.Sleep(3 * leaderSyncInterval)
			s.mu.Lock()
			got := strings.Join(slices.Clone(s.deleted), " ")
			s.mu.Unlock()
			if got != deleted || s.roles() != roles {
				t.Errorf("%s: deleted %q with roles %q, want %q and %q", step, got, s.roles(), deleted, roles)
			}
		}
		check("the other set does not exist yet", "pg-0=replica pg-1=primary pg-2=replica", "")

		s.addPod("pg-reports-0", "", "x1")
		s.mu.Lock()
		s.objects[sets+"pg-reports"] = map[string]any{
			"spec": map[string]any{"replicas": 1}, "status": map[string]any{"updateRevision": "x2"},
		}
		s.mu.Unlock()
		check("its standby is outdated", "pg-0=replica pg-1=primary pg-2=replica", "pg-reports-0")

		s.addPod("pg-reports-0", "", "x2")
		check("its standby is up to date", "pg-0=replica pg-2=replica pg-reports-0=replica", "pg-reports-0 pg-1")
	})
}
