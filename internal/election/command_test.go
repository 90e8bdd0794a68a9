package election

import (
	"strings"
	"testing"
	"time"
)

func TestCommand_Obsolete(t *testing.T) {
	leads := func(v *View) { v.LeaderLease = healthyLeader().LeaderLease }
	failover := func(v *View) { v.Store.Cluster.Leader.Name = "c" }
	otherData := func(v *View) { v.Local.DataID = "mounted" }
	for _, c := range []struct {
		name    string
		command Command
		view    View
		then    func(*View)
		want    string
	}{
		{"unchanged", Command{Kind: CommandReinit}, healthyStandby(), func(*View) {}, ""},
		{"restart of a new leader", Command{Kind: CommandRestart}, healthyStandby(), leads, "has become the leader"},
		{"restart of the leader", Command{Kind: CommandRestart}, healthyLeader(), leads, ""},
		{"restart after a failover", Command{Kind: CommandRestart}, healthyStandby(), failover, ""},
		{"restart after a rewind", Command{Kind: CommandRestart}, downStandby(), otherData, ""},
		{"reinit of a new leader", Command{Kind: CommandReinit}, healthyStandby(), leads, "has become the leader"},
		{"reinit after a failover", Command{Kind: CommandReinit}, healthyStandby(), failover, "a is no longer the leader"},
		{"reinit of other data", Command{Kind: CommandReinit}, downStandby(), otherData, "was replaced"},
		{"reinit of another system", Command{Kind: CommandReinit}, downStandby(), func(v *View) { v.Local.SystemID = "1" }, "was replaced"},
		{"reinit after a canceled clone", Command{Kind: CommandReinit}, downStandby(), func(v *View) { v.Local = Local{Data: DataPartial} }, ""},
		{"started reinit", Command{Kind: CommandReinit, Started: true}, downStandby(), otherData, ""},
		{"reinit from the remote cluster", Command{Kind: CommandReinit, FromRemote: true}, healthyLeader(), standbyCluster, ""},
	} {
		v := c.view
		c.command.Seen = v.Premise()
		c.then(&v)
		v.Commands = []Command{c.command}
		got := c.command.Obsolete(&v)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
		if _, visible := v.command(c.command.Kind); visible != (got == "") {
			t.Errorf("%s: visible to the rules: %t", c.name, visible)
		}
	}
}

func TestCommand_Preparing(t *testing.T) {
	backoff := func(v *View) { v.Results = v.Results.With(failed(JobStart, ClassData, 3, 0)) }
	for _, c := range []struct {
		name string
		kind CommandKind
		with func(*View)
		want bool
	}{
		{"data of another cluster", CommandReinit, func(v *View) { v.Local.SystemID = "1" }, false},
		{"a canceled job has not ended", CommandReinit, func(v *View) { v.Job = Job{Kind: JobClone, Cancelling: true} }, true},
		{"the next start is awaited", CommandRestart, backoff, true},
		{"a start does not serve a reinit", CommandReinit, backoff, false},
	} {
		v := downStandby()
		c.with(&v)
		if got := (&Command{Kind: c.kind}).Preparing(&v); got != c.want {
			t.Errorf("%s: got %t", c.name, got)
		}
	}
}

func lapsedRequestRows() []row {
	cleared := func(why string) []Action { return []Action{ClearFailover{Revision: 90, Why: why}} }
	// failoverTo requests a failover at the given time before now, when the key was already vacant.
	failoverTo := func(candidate string, before time.Duration) func(*View) {
		return func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: candidate, ModRevision: 90}
			v.Store.FailoverAt, v.Store.Vacancy.Since = testNow-before, testNow-before
		}
	}
	return []row{
		{
			name: "the leader was busy for too long", view: requestSwitchover("b"), rule: "switchover.refused", problem: true,
			with: func(v *View) { v.Store.FailoverAt = testNow - 21*time.Second },
			want: cleared("the request could not start within 20s"),
		},
		{
			name: "the request is older than the leader's agent", view: requestSwitchover("b"), rule: "switchover.refused",
			with: func(v *View) { v.Store.SeenAt = v.Store.FailoverAt }, problem: true,
			want: cleared("the request was made before the agent of a started"),
		},
		{
			name: "another member than the candidate was elected", view: requestSwitchover("b"), rule: "switchover.refused",
			with: func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: leaderRev - 1} },
			want: []Action{ClearFailover{Revision: leaderRev - 1, Why: "a became the leader after the request was made"}}, problem: true,
		},
		{
			name: "the candidate has not taken over in a paused cluster", view: vacant(), rule: "failover.lapsed", problem: true,
			with: func(v *View) {
				failoverTo("c", time.Minute)(v)
				v.Policy.Pause = true
				v.Policy.LoopWait = 15 * time.Second
			},
			want: cleared("the request could not start within 30s"),
		},
		{
			name: "the request is older than the candidate's agent", view: vacant(), rule: "failover.lapsed", problem: true,
			with: func(v *View) { failoverTo("b", time.Second)(v); v.Store.SeenAt = v.Store.FailoverAt },
			want: cleared("the request was made before the agent of b started"),
		},
		{
			name: "another agent's start does not end a request", view: vacant(), rule: "race.leave_to_candidate",
			with: func(v *View) { failoverTo("c", time.Second)(v); v.Store.SeenAt = v.Store.FailoverAt },
		},
	}
}
