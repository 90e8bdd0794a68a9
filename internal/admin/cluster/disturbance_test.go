package cluster

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

// undisturbed returns a cluster with the leader a and the streaming standby b.
func undisturbed() *State {
	c := &State{Scope: "demo", Members: []Member{
		{Member: election.Member{Name: "a", PghaVersion: "1", State: election.StateRunning}},
		{Member: election.Member{Name: "b", PghaVersion: "1", State: election.StateRunning, ReplicationState: "streaming"}},
	}}
	c.Leader = election.Leader{Present: true, Name: "a"}
	return c
}

func TestBlockers_EachCondition(t *testing.T) {
	for _, tt := range []struct {
		condition Condition
		change    func(*State)
		want      string
	}{
		{Paused, func(c *State) { c.Config.Pause = true }, "the cluster is paused (maintenance mode)"},
		{NoLeader, func(c *State) { c.Leader, c.Members = election.Leader{}, c.Members[1:] }, "the cluster has no leader"},
		{NoLeader, func(c *State) { c.Members = c.Members[1:] }, "the cluster has no leader"},
		{StandbyCluster, func(c *State) { c.Config.StandbyCluster = true }, "this is a standby cluster"},
		{RestoreInProgress, func(c *State) { c.Restore.Phase = election.RestoreRequested }, "a restore is in progress"},
		{RestoreInProgress, func(c *State) { c.Restore.Phase = election.RestoreReady }, "a restore is in progress"},
		{UpgradeInProgress, func(c *State) { c.Upgrade.Phase = election.UpgradeRunning }, "a major upgrade is in progress"},
		{MemberMissing, func(c *State) { c.Status.RetainSlots = []string{"a", "b", "c"} }, "member c is missing"},
		{PatroniMember, func(c *State) { c.Members[1].PghaVersion = "" }, "member b runs Patroni"},
		{
			MemberNotRunning, func(c *State) { c.Members[0].State = election.StateStarting },
			"member a is not running (starting)",
		},
		{NotStreaming, func(c *State) { c.Members[1].ReplicationState = "" }, "standby b is not streaming"},
		{
			NoStreamTag, func(c *State) { c.Members[1].ReplicationState, c.Members[1].Member.Tags.NoStream = "", true },
			"standby b is not streaming",
		},
		{
			ParameterRejected, func(c *State) { c.Members[1].Degraded = "disk_full,parameter_rejected" },
			"PostgreSQL on b has rejected a parameter",
		},
		{PendingRestart, func(c *State) { c.Members[1].PendingRestart = true }, "member b has a pending restart"},
	} {
		c := undisturbed()
		tt.change(c)
		for _, others := range []Condition{0, ^tt.condition} {
			if err := c.CheckDisturbance(Disturbance{Tolerates: others}); fmt.Sprint(err) != tt.want || errhint.Of(err) == "" {
				t.Errorf("got %v with the hint %q, want %q with a hint", err, errhint.Of(err), tt.want)
			}
		}
		if err := c.CheckDisturbance(Disturbance{Tolerates: tt.condition}); err != nil {
			t.Errorf("%s: the condition is tolerated, but got %v", tt.want, err)
		}
	}
}

func TestBlockers_Combinations(t *testing.T) {
	brokenPatroni := func(c *State) { c.Members[1].PghaVersion, c.Members[1].ReplicationState = "", "" }
	for _, tt := range []struct {
		name   string
		d      Disturbance
		change func(*State)
		want   []string
	}{
		{name: "healthy", d: Disturbance{Members: []string{"a", "b"}}, change: func(*State) {}},
		{
			name:   "restore and upgrade have ended",
			change: func(c *State) { c.Restore.Phase, c.Upgrade.Phase = election.RestoreAccepted, election.UpgradeFailed },
		},
		{
			name: "cluster first, then one for each member", change: func(c *State) { brokenPatroni(c); c.Config.Pause = true },
			want: []string{"the cluster is paused (maintenance mode)", "member b runs Patroni"},
		},
		{
			name: "tolerated condition hides no other", d: Disturbance{Tolerates: PatroniMember}, change: brokenPatroni,
			want: []string{"standby b is not streaming"},
		},
		{
			name: "required member", d: Disturbance{Tolerates: MemberMissing, Members: []string{"b", "c"}},
			change: func(c *State) { c.Status.RetainSlots = []string{"d"} }, want: []string{"member c is missing"},
		},
	} {
		c := undisturbed()
		tt.change(c)
		var got []string
		for _, err := range c.Blockers(tt.d) {
			got = append(got, err.Error())
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
