package rolling

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/election"
)

// healthy returns a cluster whose first member is the leader.
func healthy(names ...string) *cluster.State {
	state := &cluster.State{Scope: "main"}
	state.Leader = election.Leader{Present: true, Name: names[0]}
	for _, name := range names {
		state.Members = append(state.Members, cluster.Member{Member: election.Member{
			Name: name, PghaVersion: "1", State: election.StateRunning, ReplicationState: "streaming",
		}})
	}
	return state
}

// member returns a member with the given conditions.
func member(name, conditions string) Member {
	m := Member{Name: name, Running: 170009, Installed: 170009, Pending: map[string]pgoptions.Change{}}
	for condition := range strings.FieldsSeq(conditions) {
		switch condition {
		case "raise":
			m.Pending["max_locks_per_transaction"] = pgoptions.Change{Old: "64", New: "128"}
		case "lower":
			m.Pending["max_connections"] = pgoptions.Change{Old: "100", New: "50"}
		case "other":
			m.Pending["shared_buffers"] = pgoptions.Change{Old: "256MB", New: "128MB"}
		case "installed":
			m.Installed = 170010
		case "running":
			m.Running, m.Installed = 170010, 170010
		case "major":
			m.Installed = 180001
		}
	}
	return m
}

func describe(plan Plan, err error) string {
	if err != nil {
		return err.Error()
	}
	var words []string
	for _, step := range plan.Steps {
		word := map[Action]string{Switchover: "switch:", RestartLeader: "in-place:"}[step.Action] + step.Member
		if step.afterLeader {
			word = "replayed:" + word
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestNewPlan_Order(t *testing.T) {
	pending, upgraded := Selection{Pending: true}, Selection{Upgraded: true}
	const lowered = "in-place:a replayed:b replayed:c"
	for _, tt := range []struct {
		name, a, b, c string
		sel           Selection
		want          string
	}{
		{"all", "", "", "", Selection{}, "b c switch:a"},
		{"nothing pending", "installed", "installed", "installed", pending, ""},
		{"raised", "raise", "raise", "raise", pending, "b c switch:a"},
		{"raised, resumed", "raise", "", "raise", pending, "c switch:a"},
		{"only a standby", "", "other", "", pending, "b"},
		{"lowered", "lower", "", "", pending, lowered},
		{"lowered, all selected", "lower", "", "", Selection{}, lowered},
		{"lowered with another change", "lower other", "other", "other", pending, lowered},
		{"lowered, resumed", "", "", "lower", pending, "replayed:c"},
		{"raised and lowered", "raise lower", "raise", "raise", pending, "b c " + lowered},
		{"upgraded", "installed", "installed", "installed", upgraded, "b c switch:a"},
		{"upgraded, resumed", "installed", "running", "running", upgraded, "switch:a"},
		{"upgraded and lowered", "installed lower", "installed", "installed", upgraded, "b c " + lowered},
		{"major version", "major", "major", "major", upgraded, ""},
		{"either condition", "", "installed", "other", Selection{Pending: true, Upgraded: true}, "b c"},
		{"named", "", "", "", Selection{Members: []string{"a", "c"}}, "c switch:a"},
		{"in place", "other", "", "", Selection{Pending: true, InPlace: "why"}, "in-place:a"},
		{
			"standby not installed", "installed", "installed", "", upgraded,
			"the leader a would run PostgreSQL 17.10 while standby c still runs 17.9",
		},
		{
			"standby without the higher limit", "raise", "raise", "raise",
			Selection{Members: []string{"a", "b"}},
			"standby c must get the higher max_locks_per_transaction before the leader, or its replay stops",
		},
	} {
		members := []Member{member("a", tt.a), member("b", tt.b), member("c", tt.c)}
		plan, err := NewPlan(healthy("a", "b", "c"), members, tt.sel)
		if got := describe(plan, err); got != tt.want || err != nil && errhint.Of(err) == "" {
			t.Errorf("%s: got %q with hint %q, want %q", tt.name, got, errhint.Of(err), tt.want)
		}
	}
}

func TestNewPlan_WithoutSwitchover(t *testing.T) {
	state, members := healthy("a", "b"), []Member{member("a", ""), member("b", "")}
	state.Failover = election.FailoverRequest{Leader: "a", ModRevision: 1}
	if got := describe(NewPlan(state, members, Selection{})); !strings.Contains(got, "already scheduled") {
		t.Errorf("with a scheduled switchover: got %q", got)
	}
	state.Members[1].Member.Tags.NoFailover = true
	plan, err := NewPlan(state, members, Selection{})
	if got := describe(plan, err); got != "b in-place:a" || len(plan.Warnings) != 1 {
		t.Errorf("without a candidate: got %q, warnings %q", got, plan.Warnings)
	}
}

func TestUnhealthy(t *testing.T) {
	for want, change := range map[string]func(*cluster.State){
		"":                               func(*cluster.State) {},
		"a restore is in progress":       func(s *cluster.State) { s.Restore.Phase = election.RestoreRequested },
		"a major upgrade is in progress": func(s *cluster.State) { s.Upgrade.Phase = election.UpgradeRequested },
		"the cluster is paused (maintenance mode)": func(s *cluster.State) { s.Config.Pause = true },
		"the cluster has no leader":                func(s *cluster.State) { s.Leader.Present = false },
		"member b is missing":                      func(s *cluster.State) { s.Members = s.Members[:1] },
		"member b runs Patroni":                    func(s *cluster.State) { s.Members[1].PghaVersion = "" },
		"member b is not running (starting)":       func(s *cluster.State) { s.Members[1].State = election.StateStarting },
		"standby b is not streaming":               func(s *cluster.State) { s.Members[1].ReplicationState = "" },
		"PostgreSQL on b has rejected a parameter": func(s *cluster.State) { s.Members[1].Degraded = "disk_full,parameter_rejected" },
	} {
		state := healthy("a", "b")
		if change(state); unhealthy(state, []string{"a", "b"}) != want {
			t.Errorf("got %q, want %q", unhealthy(state, []string{"a", "b"}), want)
		}
	}
}

func TestNewPlan_DelayedStandbyGetsLowerLimitLater(t *testing.T) {
	state := healthy("a", "b", "c")
	state.Members[2].Member.Tags, state.Members[2].Behind = election.Tags{NoFailover: true, NoSync: true}, true
	for conditions, want := range map[string]string{
		"":            "in-place:a replayed:b",
		"lower raise": "c in-place:a replayed:b",
	} {
		members := []Member{member("a", "lower"), member("b", ""), member("c", conditions)}
		plan, err := NewPlan(state, members, Selection{Pending: true})
		warnings := strings.Join(plan.Warnings, "\n")
		if got := describe(plan, err); got != want || !strings.Contains(warnings, "then run: pghactl restart main c") ||
			!strings.Contains(warnings, "only one standby that can lead") {
			t.Errorf("got %q, want %q; warnings:\n%s", got, want, warnings)
		}
	}
}
