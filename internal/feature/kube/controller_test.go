package kube

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

// keyHolder is a member that keeps the leader key while its health check and the store fail.
type keyHolder struct {
	fakeCluster
	late, storeDown atomic.Bool
}

func (k *keyHolder) Leads() bool { return !k.late.Load() }

func (k *keyHolder) Changed() (<-chan struct{}, bool) { return nil, true }

func (k *keyHolder) Members(ctx context.Context) ([]Member, bool, error) {
	if k.storeDown.Load() {
		return nil, false, context.DeadlineExceeded
	}
	return k.fakeCluster.Members(ctx)
}

func TestRoleLabels_SurviveDisturbance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("r1")
		for _, name := range []string{"pg-0", "pg-1", "pg-2"} {
			s.AddPod(name, "", "r1")
		}
		c := &keyHolder{}
		c.setLeader("pg-1", "pg-0", "pg-2")
		run(t, client, c)
		for _, step := range []struct{ late, storeDown bool }{{false, false}, {true, true}, {false, true}} {
			c.late.Store(step.late)
			c.storeDown.Store(step.storeDown)
			time.Sleep(2 * leaderSyncInterval)
			if got, want := s.Roles(), "pg-0=replica pg-1=primary pg-2=replica"; got != want {
				t.Fatalf("%+v: the labels are %s, want %s", step, got, want)
			}
		}
	})
}

func TestRollingUpdate_LongWaitForEtcdIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var problems problemList
		k := &Controller{problems: &problems}
		for _, step := range []struct {
			after            time.Duration
			blocked, problem bool
		}{{0, true, false}, {rolloutProblemDelay / 2, true, false}, {rolloutProblemDelay / 2, true, true}, {0, false, false}, {0, true, false}} {
			time.Sleep(step.after)
			if k.reportBlocked(step.blocked); (len(problems) > 0) != step.problem {
				t.Errorf("%+v: problems = %v", step, problems)
			}
		}
	})
}
