package admin

import (
	"net/http"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestRestart_SparesLeaderAfterFailure(t *testing.T) {
	all := []string{"b restart", "c restart", "a restart"}
	for name, tc := range map[string]struct {
		standby       func(*testAgent)
		keepGoing, ok bool
		want          []string
	}{
		"restarted":     {replies(api.Restarted()), false, true, all},
		"not needed":    {replies(api.RestartNotNeeded()), false, true, all},
		"failed":        {replies(api.RestartFailed()), false, false, all[:1]},
		"keep going":    {replies(api.RestartFailed()), true, false, all},
		"status 404":    {replies(api.Refused(http.StatusNotFound, "")), false, false, all[:1]},
		"not streaming": {func(a *testAgent) { a.key.ReplicationState = "" }, false, false, all[:1]},
		"unreachable":   {unreachable, false, false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, "demo")
			c.update("b", tc.standby)
			req := RestartRequest{KeepGoing: tc.keepGoing, Wait: true, WaitTimeout: waitLimit}
			results, err := c.Restart(t.Context(), c.state(), req)
			must(t, err)
			if results[0].OK != tc.ok {
				t.Errorf("got %+v", results[0])
			}
			c.expectRequests(tc.want...)
		})
	}
}

func TestRestart_ScheduleKeepsRoleCondition(t *testing.T) {
	for role, want := range map[string]string{
		"primary":        api.RolePrimary,
		"leader":         api.RolePrimary,
		"master":         api.RolePrimary,
		"standby-leader": api.RoleStandbyLeader,
		"standby_leader": api.RoleStandbyLeader,
	} {
		c := newTestCluster(t, "demo")
		c.lead("a", want)
		_, err := c.Restart(t.Context(), c.state(), RestartRequest{Role: role, At: c.Now().Add(time.Hour)})
		must(t, err)
		c.expectRequests("a restart " + want)
	}
}

func TestWaitCaughtUp_TimesOutOnlyWithoutProgress(t *testing.T) {
	c := newTestCluster(t, "demo")
	c.update("b", hasWAL(1))
	expectError(t, c.WaitCaughtUp(t.Context(), "b", true, waitLimit), "timed out")
	c.later("a", hasWAL(5000)) // later commits are not awaited
	for lsn := pgstate.LSN(100); lsn <= 1000; lsn += 100 {
		c.later("b", hasWAL(lsn))
	}
	must(t, c.WaitCaughtUp(t.Context(), "b", true, 4*maxPollInterval))
}
