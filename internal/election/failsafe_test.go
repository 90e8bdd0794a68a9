package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestMayPromise(t *testing.T) {
	for _, tc := range []struct {
		name, requester string
		with            func(*View)
		want            string
	}{
		{"a standby promises its leader", "a", func(*View) {}, ""},
		{"store unreachable, request from the known leader", "a", func(v *View) { v.Store.FreshAt = testNow - time.Hour }, ""},
		{"store unreachable, request from another member", "c", func(v *View) { v.Store.FreshAt = testNow - time.Hour }, ""},
		{"no leader", "a", expireLeader, ""},
		{"another member is the leader", "c", func(*View) {}, "a holds the leader key"},
		{"itself", "b", func(*View) {}, "same name"},
		{"it is the leader", "a", func(v *View) { v.LeaderLease = LeaderLease{Revision: 95} }, "holds the leader key"},
		{"it has a race in progress (hazard 15)", "a", func(v *View) { v.Racing = true }, "outcome"},
		{"its fencer is unresponsive", "a", func(v *View) { v.Fencer.Alive = false }, "fencer"},
		{"its server is a primary", "a", func(v *View) { v.Local.Role = pgstate.RolePrimary }, "primary"},
		{"it is frozen", "a", func(v *View) { v.Local.Freeze.Recorded = true }, "frozen"},
		{"it has sent a vote", "a", func(v *View) { v.Local.Freeze.VoteSent = true }, "voted"},
		{"it has voted", "a", func(v *View) { cast(v, voteOf("b", 100)) }, "voted"},
		{"it voted in an earlier leader epoch", "a", func(v *View) { old := voteOf("b", 100); old.LeaderRevision = 20; cast(v, old) }, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := syncVoter()
			tc.with(&v)
			got := MayPromise(v, tc.requester)
			if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestPromiseLength_CoversLongestTTL(t *testing.T) {
	v := syncVoter()
	if got := PromiseLength(v, 1); got != testTTL {
		t.Errorf("got %s, want the local TTL %s", got, testTTL)
	}
	if got := PromiseLength(v, time.Minute); got != time.Minute {
		t.Errorf("got %s, want the requested TTL", got)
	}
	v.Store.Cluster.LeaderEpoch.TTL = 15 * time.Second
	if got := PromiseLength(v, 1); got != 15*time.Second {
		t.Errorf("got %s, want the TTL of the leader epoch", got)
	}
	if got := PromiseLength(v, 0); got != PatroniTTL {
		t.Errorf("got %s for a Patroni leader, which specifies no duration", got)
	}
	setMember(&v, "c", func(m *Member) { m.PghaVersion = "" })
	if got := PromiseLength(v, 1); got != PatroniTTL {
		t.Errorf("got %s, want Patroni's minimum TTL", got)
	}
}

func TestLostLeader_ReportedOnlyWhenLost(t *testing.T) {
	if got := LostLeader(syncVoter()); got != 0 {
		t.Errorf("got %d from a member that reaches its leader", got)
	}
	if got := LostLeader(lostVoter()); got != leaderRev {
		t.Errorf("got %d from a member that has lost its leader, want %d", got, leaderRev)
	}
	v := syncVoter()
	expireLeader(&v)
	if got := LostLeader(v); got != leaderRev {
		t.Errorf("got %d for a proven vacancy, want %d", got, leaderRev)
	}
	v.Store.Cluster.LeaderEpoch = LeaderEpoch{}
	if got := LostLeader(v); got != 0 {
		t.Errorf("got %d although no pgha member ever led", got)
	}
}

func TestRoundInvalid_UsesSetAtEndOfRound(t *testing.T) {
	set := failsafeSet()
	contacted := set[1:]
	for _, tc := range []struct {
		name string
		with func(*View)
		want string
	}{
		{"the same set", func(*View) {}, ""},
		{"a member left", func(v *View) { v.Store.Cluster.Failsafe = set[:2] }, ""},
		{"no other member is left", func(v *View) { v.Store.Cluster.Failsafe = set[:1] }, ""},
		{"a member joined without promising", func(v *View) {
			v.Store.Cluster.Failsafe = append(failsafeSet(), FailsafeMember{"d", "http://d"})
		}, "d was added"},
		{"a member changed its address", func(v *View) {
			v.Store.Cluster.Failsafe = []FailsafeMember{set[0], {"b", "http://elsewhere"}, set[2]}
		}, "b was added"},
		{"a member may be about to join", func(v *View) { v.Failsafe.Unsettled = []FailsafeMember{{"d", "http://d"}} }, "d was added"},
		{"the set was emptied", func(v *View) { v.Store.Cluster.Failsafe = nil }, "was removed"},
		{"the set may be about to be emptied", func(v *View) { v.Failsafe.UnsettledEmpty = true }, "was removed"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := cutOff()
			tc.with(&v)
			got := RoundInvalid(v, contacted)
			if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}
