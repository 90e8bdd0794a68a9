package election

import (
	"errors"
	"testing"
)

func TestACandidateIsJudgedByItsAnswer(t *testing.T) {
	const (
		noStandby = "candidate b is no running standby"
		tagged    = "candidate b cannot lead: it is tagged nofailover"
		noFencer  = "candidate b cannot lead: its fencer does not answer"
		watchdog  = "candidate b cannot lead: its watchdog does not work: repair the device, or set watchdog.mode to automatic"
	)
	own := func(change func(*View)) CandidateAnswer {
		v := healthyStandby()
		change(&v)
		return OwnAnswer(v, true)
	}
	for _, r := range []struct {
		name               string
		answer             CandidateAnswer
		switchover, byHand string
	}{
		{"nothing is known", CandidateAnswer{}, noStandby, noStandby},
		{"a standby", own(func(*View) {}), "", ""},
		{"its server is silent", OwnAnswer(healthyStandby(), false), noStandby, noStandby},
		{"a primary", OwnAnswer(healthyLeader(), true), noStandby, noStandby},
		{"tagged nofailover", own(func(v *View) { v.Self.Tags.NoFailover = true }), tagged, tagged},
		{"without its fencer", own(func(v *View) { v.Fencer.Alive = false }), noFencer, noFencer},
		{"far behind", own(func(v *View) { v.Store.Cluster.Status.Optime = v.Local.LSN + 1<<40 }), "", ""},
		{
			"not in the synchronous set", own(func(v *View) { v.Store.Cluster.Sync = SyncState{ModRevision: 3, Leader: "a", Standbys: []string{"c"}} }),
			"candidate b cannot lead: the cluster is synchronous and this member is not in its set", "",
		},
		{"a Patroni tagged nofailover", CandidateAnswer{Running: true, NoFailover: true}, tagged, tagged},
		{"a Patroni whose watchdog failed", CandidateAnswer{Running: true, WatchdogFailed: true}, watchdog, watchdog},
	} {
		for byHand, want := range map[bool]string{false: r.switchover, true: r.byHand} {
			got := ""
			if err := JudgeCandidate("b", r.answer, byHand); err != nil {
				got = err.Error()
			}
			if got != want {
				t.Errorf("%s, by hand %t: got %q, want %q", r.name, byHand, got, want)
			}
		}
	}
}

func TestEveryOtherMemberMustPromise(t *testing.T) {
	set, yes := []FailsafeMember{{Name: "a"}, {Name: "b"}, {Name: "c"}}, PromiseAnswer{Promised: true}
	for want, answers := range map[string]map[string]PromiseAnswer{
		"":                           {"b": yes, "c": yes},
		"c does not answer":          {"b": yes, "d": yes},
		"c does not answer: timeout": {"b": yes, "c": {Err: errors.New("timeout")}},
		"b refuses: it leads":        {"b": {Words: "it leads"}},
	} {
		if got := MissingPromise("a", set, answers); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
