package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func confirm(v *View, lsn pgstate.LSN) {
	v.Store.Cluster.Status.Confirmed = Confirmed{Epoch: v.Store.Cluster.LeaderEpoch.Epoch, Timeline: 1, LSN: lsn}
}

// unproven returns the View of b, which has commits beyond the point at which restarted voters have continued.
func unproven() View {
	v := downStandby()
	v.Store.Cluster.LeaderEpoch.Unproven = 1
	v.Local.Divergence, v.Local.DivergenceFor, v.Local.LostBytes = DivergenceRewind, leaderRev, 10
	v.Local.DivergedCommits = true
	return v
}

func confirmedRows() []row {
	return []row{
		{
			name: "the winner has the confirmed position", view: winner(), rule: "freeze.acquire",
			with: func(v *View) { confirm(v, 100) }, want: wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90)),
		},
		{
			name: "the position of another epoch does not apply", view: winner(), rule: "freeze.acquire",
			with: func(v *View) { confirm(v, 101); v.Store.Cluster.Status.Confirmed.Epoch-- },
			want: wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90)),
		},
		{
			name: "no vote reaches the confirmed position", view: winner(), rule: "freeze.wait_votes", problem: true,
			with: func(v *View) { confirm(v, 101) },
		},
		{
			name: "waiting does not lower the confirmed position", view: winner(), rule: "race.not_eligible", problem: true,
			with: func(v *View) {
				confirm(v, 101)
				expireLeader(v)
				v.Local.Freeze.Since = testNow - 2*testTTL
			},
		},
		{
			name: "a failover by time needs the confirmed position", view: syncVoter(), rule: "race.not_eligible",
			problem: true,
			with: func(v *View) {
				confirm(v, 101)
				expireLeader(v)
				v.Policy.Sync.TimeOnly, v.Probes = true, vacant().Probes
			},
		},
	}
}

func TestConfirmed_OnlyAnOperatorElectsBelowIt(t *testing.T) {
	v := winner()
	confirm(&v, 101)
	expireLeader(&v)
	v.Probes, v.Local.Freeze.Since = vacant().Probes, testNow-time.Minute
	if got := Decide(v).Reason; !strings.Contains(got, "reverted to an older snapshot") {
		t.Errorf("got reason %q", got)
	}
	for _, a := range []Action{quorumFailover(&v, v.CountVotes()), acquire(&v)} {
		if got := confirmedViolation(&v, a); !strings.Contains(got, "before the confirmed position") {
			t.Errorf("%T: got violation %q", a, got)
		}
	}
	v.Store.Cluster.Failover = FailoverRequest{Candidate: "b"}
	if got := Decide(v); got.Rule != "race.acquire" {
		t.Errorf("after a manual failover: got %s: %s", got.Rule, got.Reason)
	}
}

func TestConfirmed_Published(t *testing.T) {
	streams := func(name string, flushed, replayed pgstate.LSN) Walsender {
		return Walsender{Name: name, State: "streaming", LSN: flushed, Replayed: replayed}
	}
	one, two := syncOf(setOf(1, "b", "c")), syncOf(setOf(2, "b", "c"))
	for name, c := range map[string]struct {
		sync    SyncState
		senders []Walsender
		want    pgstate.LSN
	}{
		"the faster of two":    {one, []Walsender{streams("b", 70, 0), streams("c", 80, 0)}, 80},
		"commits wait for two": {two, []Walsender{streams("b", 70, 0), streams("c", 80, 0)}, 70},
		"too few standbys":     {two, []Walsender{streams("c", 80, 0)}, 50},
		"no voter":             {one, []Walsender{streams("backup", 80, 0)}, 50},
		"it never moves back":  {one, []Walsender{streams("b", 40, 0)}, 50},
		"part of a record":     {one, []Walsender{streams("b", 8192, 60)}, 60},
		"the set is changing":  {syncOf(setOf(1, "b"), setOf(1, "b", "c")), []Walsender{streams("c", 80, 0)}, 50},
	} {
		v := syncLeader()
		publish(&v, c.sync)
		confirm(&v, 50)
		v.Local.Walsenders = c.senders
		if got := confirmedToPublish(&v).LSN; got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestUnproven_CommitsAreNotRewound(t *testing.T) {
	for name, c := range map[string]struct {
		with  func(*View)
		clone bool
	}{
		"diverged commits":    {func(*View) {}, true},
		"WAL without commits": {func(v *View) { v.Local.DivergedCommits = false }, false},
		"a proven election":   {func(v *View) { v.Store.Cluster.LeaderEpoch.Unproven = 0 }, false},
	} {
		v := unproven()
		c.with(&v)
		p := Decide(v)
		if len(p.Actions) != 1 {
			t.Fatalf("%s: got %+v", name, p)
		}
		_, cloned := p.Actions[0].(Clone)
		refused := Violation(v, Plan{Actions: []Action{Rewind{Source: "a", ConnURL: urlOf("a")}}}) != ""
		if cloned != c.clone || refused != c.clone {
			t.Errorf("%s: got %+v, and the guard refuses a rewind: %t", name, p.Actions, refused)
		}
	}
}
