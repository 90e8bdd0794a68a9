package managed

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// A pending change turns the operator's condition Degraded into Progressing.
func TestStoredStatus_OnlyTheLeaderReportsPendingRoles(t *testing.T) {
	for _, leads := range []bool{false, true} {
		env := feature.Env{
			Member: member{"a", leads}, Settings: func() *feature.Settings { return &feature.Settings{Config: &config.Config{}} },
			Status: func() *api.State { return &api.State{} },
		}
		if s := storedStatus(newFixture(t).state(), env, true); s.Writable != leads || (s.Pending != "") != leads {
			t.Errorf("leads=%t: got %+v", leads, s)
		}
	}
}

// The operator shows Refused as Stalled, so a change that may be the correction must not be reported as refused.
func TestExplain_TellsRefusalsFromProgress(t *testing.T) {
	const running = "17.12"
	for _, tt := range []struct {
		code             problem.Code
		version, pending string
		declared         int
		refused          bool
	}{
		{code: problem.BootstrapFailed, declared: 15, refused: true},
		{code: problem.BootstrapFailed, version: running},
		{code: problem.UpgradeBlocked, version: running, declared: 18, refused: true},
		{code: problem.UpgradeBlocked, version: "19beta1", declared: 19},
		{code: problem.UpgradeBlocked, version: running},
		{code: problem.DeclaredConfigRefused, version: running, pending: settingsNotApplied, refused: true},
		{code: problem.DeclaredConfigRefused, version: running, pending: "the settings have not reached all members"},
		{code: problem.DeclaredObjectsNotApplied, version: running, pending: rolesNotApplied, refused: true},
		{code: problem.ParameterRejected, version: running, refused: true},
		{code: problem.ParameterRejected, version: running, pending: settingsNotApplied},
		{code: problem.ConfigFileInvalid, version: running, refused: true},
	} {
		s := report.Status{Writable: tt.version != "", Pending: tt.pending, Cluster: report.Cluster{Version: tt.version}}
		p := problem.Problem{Code: tt.code, Summary: "the cause", Setting: "postgresql.parameters.work_mem"}
		explain(&s, tt.declared, []cluster.Problem{{Problem: p}})
		if (s.Refused == p.Summary) != tt.refused {
			t.Errorf("%+v: got %+v", tt, s)
		}
		if strings.Contains(s.Pending, "is 18, but the cluster runs PostgreSQL 17") != (tt.declared == 18) {
			t.Errorf("%+v: the pending change is %q", tt, s.Pending)
		}
	}
}

// annotations records what a service publishes.
type annotations struct {
	kubernetes
	status     string
	heartbeats map[string]bool
}

func (a *annotations) PublishStatus(_ context.Context, _, text string) error {
	a.status = text
	return nil
}

func (a *annotations) PublishHeartbeat(_ context.Context, _, value string) error {
	a.heartbeats[value] = true
	return nil
}

func TestSendHeartbeats_OnlyAsLeaderOfManagedCluster(t *testing.T) {
	for _, tt := range []struct{ leads, managed bool }{{true, true}, {true, false}, {false, true}} {
		synctest.Test(t, func(t *testing.T) {
			api := &annotations{heartbeats: map[string]bool{}}
			s := &service{api: api}
			s.managed.Store(tt.managed)
			ctx, cancel := context.WithTimeout(t.Context(), 11*time.Second)
			defer cancel()
			err := s.sendHeartbeats(ctx, feature.Env{Member: member{"a", tt.leads}})
			if want := map[bool]int{true: 5}[tt.leads && tt.managed]; err != nil || len(api.heartbeats) != want {
				t.Errorf("%+v: got %v, %v", tt, api.heartbeats, err)
			}
		})
	}
}

func TestAnnounceOutage_PrecedesDiagnosis(t *testing.T) {
	pod := &annotations{}
	s := &service{api: pod, last: report.Status{Writable: true, Headline: "a accepts writes"}}
	env := feature.Env{
		Member: member{"a", true}, Settings: func() *feature.Settings { return &feature.Settings{Config: &config.Config{}} },
	}
	for _, noWrites := range []bool{false, true} {
		env.Status = func() *api.State { return &api.State{Loop: api.LoopState{NoWrites: noWrites}} }
		err := s.announceOutage(t.Context(), "a", storedStatus(newFixture(t).state(), env, false).Critical)
		if err != nil || strings.Contains(pod.status, `"critical":"no member accepts writes"`) != noWrites {
			t.Errorf("noWrites=%t: published %q, %v", noWrites, pod.status, err)
		}
	}
}
