package admin

import (
	"context"
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
)

func newStandbyCluster(t *testing.T, scope string) *testCluster {
	t.Helper()
	c := newTestCluster(t, scope)
	c.put(dcs.KeyConfig, `{"standby_cluster":{"host":"remote"}}`)
	c.lead("a", api.RoleStandbyLeader)
	return c
}

func switchSites(ctx context.Context, from, to *testCluster) error {
	req := DemoteRequest{Timeout: waitLimit}
	_, err := SwitchSites(ctx, Site{from.Client, from.state()}, Site{to.Client, to.state()}, req)
	return err
}

func TestSwitchSites_PromotesAfterDemotionAndLastCommit(t *testing.T) {
	from, to := newTestCluster(t, "east"), newStandbyCluster(t, "west")
	from.later("a", hasWAL(2000))
	from.later("a", hasRole(api.RoleStandbyLeader))
	to.later("a", hasWAL(1999))
	to.steps = append(to.steps, func() { to.expectRequests() })
	to.later("a", hasWAL(2000))
	to.later("a", hasRole(api.RolePrimary))
	must(t, switchSites(t.Context(), from, to))
	if !from.state().Config.StandbyCluster || to.state().Config.StandbyCluster {
		t.Errorf("east has %s, and west has %s", from.state().Config.Raw, to.state().Config.Raw)
	}
}

func TestSwitchSites_ResumesAfterDemotion(t *testing.T) {
	from, to := newStandbyCluster(t, "east"), newStandbyCluster(t, "west")
	to.later("a", hasRole(api.RolePrimary))
	must(t, switchSites(t.Context(), from, to))
	from.expectRequests()
	to.expectRequests("a config")
}

func TestSwitchSites_RefusesOneClusterAsBothSites(t *testing.T) {
	site := newStandbyCluster(t, "west")
	expectError(t, switchSites(t.Context(), site, site), "both configurations lead to")
	site.expectRequests()
}

func TestSwitchSites_UnsuitableTargetChangesNothing(t *testing.T) {
	for _, tc := range []struct{ key, value, want string }{
		{dcs.KeyInitialize, fmt.Sprint(systemID + 1), "different system identifiers"},
		{dcs.KeyConfig, "{}", "both clusters may be accepting writes"},
		{dcs.KeyConfig, `{"pause":true,"standby_cluster":{"host":"remote"}}`, "paused"},
		{dcs.KeyLeader, "departed", "has no leader"},
		{dcs.MemberKey("a"), `{"state":"running","role":"standby_leader"}`, "not streaming"},
		{dcs.MemberKey("b"), `{"conn_url":"postgres://b:5433/postgres"}`, "no port in common"},
	} {
		from, to := newTestCluster(t, "east"), newStandbyCluster(t, "west")
		to.put(tc.key, tc.value)
		expectError(t, switchSites(t.Context(), from, to), tc.want)
		from.expectRequests()
		to.expectRequests()
	}
}

func TestSwitchSites_NoPromotionWhileSourceIsPrimary(t *testing.T) {
	from, to := newTestCluster(t, "east"), newStandbyCluster(t, "west")
	expectError(t, switchSites(t.Context(), from, to), "the demotion has not completed")
	from.steps = []func(){func() { from.put(dcs.KeyConfig, "{}") }}
	expectError(t, switchSites(t.Context(), from, to), "east remains the primary cluster")
	to.expectRequests()
}

func TestSwitchSites_RevertsIfTargetLacksWAL(t *testing.T) {
	for _, interrupt := range []bool{false, true} {
		from, to := newTestCluster(t, "east"), newStandbyCluster(t, "west")
		from.later("a", hasRole(api.RoleStandbyLeader))
		to.update("a", hasWAL(999))
		ctx, cancel := context.WithCancel(t.Context())
		if interrupt {
			to.steps = []func(){cancel}
		}
		// The leader of east is still a standby, so the message must not claim that it accepts writes.
		expectError(t, switchSites(ctx, from, to), "east is being promoted again")
		cancel()
		to.expectRequests()
		if from.state().Config.StandbyCluster {
			t.Errorf("interrupt %t: both clusters remain standby clusters", interrupt)
		}
	}
}

func TestCutOver_PromotesOnlyWithAllCommits(t *testing.T) {
	const segment = 16 << 20
	for name, tc := range map[string]struct {
		source         StoppedSource
		promoted, want string
	}{
		"complete":              {StoppedSource{systemID, 1, segment}, "a", ""},
		"only a header missing": {StoppedSource{systemID, 1, segment + 40}, "a", ""},
		"a record missing":      {StoppedSource{systemID, 1, segment + 96}, "", "lacks WAL"},
		"another timeline":      {StoppedSource{systemID, 2, segment}, "", "lacks WAL"},
		"another system":        {StoppedSource{systemID + 1, 1, segment}, "", "system identifier"},
		"another leader":        {StoppedSource{systemID, 1, segment}, "b", "may lack the source's last commits"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newStandbyCluster(t, "demo")
			c.update("a", hasWAL(segment))
			if tc.promoted != "" {
				c.steps = []func(){func() { c.lead(tc.promoted, api.RolePrimary) }}
			}
			_, err := c.CutOver(t.Context(), c.state(), tc.source, waitLimit)
			expectError(t, err, tc.want)
			if got := c.state().Config; got.StandbyCluster != (tc.promoted == "") {
				t.Errorf("the configuration is %s", got.Raw)
			}
		})
	}
}

func TestDemoteCluster_OnlyFormerPrimaryConfirmsArchive(t *testing.T) {
	for leader, want := range map[string]string{"a": "", "b": "the archive may lack its last commits"} {
		c := newTestCluster(t, "demo")
		c.steps = []func(){func() { c.lead(leader, api.RoleStandbyLeader) }}
		result, err := c.DemoteCluster(t.Context(), c.state(), DemoteRequest{RestoreCommand: "cp", Timeout: waitLimit})
		expectError(t, err, want)
		if (result.EndLSN == "0/3E8") != (want == "") {
			t.Errorf("leader %s: the WAL ends at %q", leader, result.EndLSN)
		}
	}
}
