package gateway

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestLeaveServices_OnlyIfThePodTerminates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, api := kubetest.New()
		g := &gateway{api: api, pod: "pg-0", roleLabel: "role"}
		s.AddPod("pg-0", "primary", "r1")
		start := time.Now()
		if err := g.leaveServices(t.Context()); err != nil || s.Roles() != "pg-0=primary" {
			t.Errorf("a restart of the container: %v, %s", err, s.Roles())
		}
		s.SetMetadata("pg-0", map[string]any{"deletionTimestamp": "2030-01-01T00:00:00Z"})
		s.SetRevision("r1")
		s.AddPod("pg-1", "replica", "r1")
		time.AfterFunc(time.Second, func() {
			if got := s.Roles(); got != "pg-0=primary pg-1=replica" {
				t.Errorf("before the successor has the label: %s", got)
			}
			s.AddPod("pg-1", "primary", "r1")
		})
		err := g.leaveServices(t.Context())
		waited := time.Since(start)
		if err != nil || s.Roles() != "pg-0= pg-1=primary" || waited < time.Second+routeDelay || waited >= successorTimeout {
			t.Errorf("a deletion: %v, %s after %v", err, s.Roles(), waited)
		}
	})
}
