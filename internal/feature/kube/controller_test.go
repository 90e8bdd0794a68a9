package kube

import (
	"testing"
	"testing/synctest"
	"time"
)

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
