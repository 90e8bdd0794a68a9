package election

import (
	"errors"
	"testing"
)

func TestCheckCandidate(t *testing.T) {
	const (
		noStandby = "candidate b is not a running standby"
		tagged    = "candidate b cannot lead: it is tagged nofailover"
		noFencer  = "candidate b cannot lead: its fencer is not responding"
		watchdog  = "candidate b cannot lead: its watchdog is not working; repair the device, or set watchdog.mode " +
			"to automatic"
	)
	own := func(change func(*View)) CandidateStatus {
		v := healthyStandby()
		change(&v)
		return LocalCandidateStatus(v, true)
	}
	for _, r := range []struct {
		name               string
		answer             CandidateStatus
		switchover, manual string
	}{
		{"empty status", CandidateStatus{}, noStandby, noStandby},
		{"a standby", own(func(*View) {}), "", ""},
		{"its server is unresponsive", LocalCandidateStatus(healthyStandby(), false), noStandby, noStandby},
		{"a primary", LocalCandidateStatus(healthyLeader(), true), noStandby, noStandby},
		{"tagged nofailover", own(func(v *View) { v.Self.Tags.NoFailover = true }), tagged, tagged},
		{"without its fencer", own(func(v *View) { v.Fencer.Alive = false }), noFencer, noFencer},
		{"far behind", own(func(v *View) { v.Store.Cluster.Status.Optime = v.Local.LSN + 1<<40 }), "", ""},
		{
			"not in the synchronous set", own(func(v *View) { v.Store.Cluster.Sync = SyncState{ModRevision: 3, Leader: "a", Standbys: []string{"c"}} }),
			"candidate b cannot lead: the cluster is synchronous and this member is not a synchronous standby", "",
		},
		{"a Patroni member tagged nofailover", CandidateStatus{Running: true, NoFailover: true}, tagged, tagged},
		{"a Patroni member whose watchdog failed", CandidateStatus{Running: true, WatchdogFailed: true}, watchdog, watchdog},
	} {
		for manual, want := range map[bool]string{false: r.switchover, true: r.manual} {
			got := ""
			if err := CheckCandidate("b", r.answer, manual); err != nil {
				got = err.Error()
			}
			if got != want {
				t.Errorf("%s, manual %t: got %q, want %q", r.name, manual, got, want)
			}
		}
	}
}

func TestMissingPromise_RequiresEveryOtherMember(t *testing.T) {
	set, yes := []FailsafeMember{{Name: "a"}, {Name: "b"}, {Name: "c"}}, PromiseResponse{Promised: true}
	for want, answers := range map[string]map[string]PromiseResponse{
		"":                             {"b": yes, "c": yes},
		"c is not responding":          {"b": yes, "d": yes},
		"c is not responding: timeout": {"b": yes, "c": {Err: errors.New("timeout")}},
		"b refused: it is the leader":  {"b": {Reason: "it is the leader"}},
	} {
		if got := MissingPromise("a", set, answers); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
