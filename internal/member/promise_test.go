package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// A primary may keep writing without the store only while no member races against it (hazard 15 in
// docs/development/proofs.md).
func TestPromise_BlocksRaceAfterLeaseExpiry(t *testing.T) {
	for name, c := range map[string]struct {
		before  func(*Member, *machine)
		refused bool
	}{
		"it is kept":                           {before: func(*Member, *machine) {}},
		"it cannot be recorded":                {before: func(_ *Member, p *machine) { p.fails["promise"] = errBroken }, refused: true},
		"this member is already racing":        {before: func(m *Member, _ *machine) { held(m, m.leaderKey.beginRace)(5, false) }, refused: true},
		"this member is frozen for a failover": {before: func(m *Member, _ *machine) { m.facts.freeze.Recorded = true }, refused: true},
		"the mode is off":                      {before: func(m *Member, _ *machine) { m.facts.Policy.FailsafeMode = false }, refused: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Policy.FailsafeMode, m.facts.Policy.TTL = true, ttl
			c.before(m, p)
			_, why := m.Promise(t.Context(), "b", m.rt.Now(), 2*ttl)
			if (why != "") != c.refused {
				t.Errorf("%s: refused: %q", name, why)
			}
			m.leaderKey.race.End(false)
			if barred := held(m, m.leaderKey.beginRace)(5, false); (barred != "") == c.refused {
				t.Errorf("%s: the race is blocked: %q", name, barred)
			}
			if c.refused {
				return
			}
			if barred := held(m, m.leaderKey.beginRace)(5, true); barred != "" {
				t.Errorf("%s: a quorum failover is blocked: %s", name, barred)
			}
			m.leaderKey.race.End(false)
			time.Sleep(2*ttl - time.Millisecond)
			if held(m, m.leaderKey.beginRace)(5, false) == "" {
				t.Errorf("%s: the promise ends too early", name)
			}
			if time.Sleep(time.Minute); held(m, m.leaderKey.beginRace)(5, false) != "" {
				t.Errorf("%s: the promise does not end", name)
			}
		})
	}
}

// promisers responds to a failsafe round.
type promisers struct {
	Peers
	response func() (refused string)
}

func (p promisers) RequestPromises(context.Context, *election.View, uint64, []election.FailsafeMember, time.Duration) string {
	time.Sleep(100 * time.Millisecond)
	return p.response()
}

// The leader lease is extended only if every member that could race has promised, and the fencer has accepted the
// deadline.
func TestFailsafeRound_NeedsAllPromises(t *testing.T) {
	b, c := election.FailsafeMember{Name: "b"}, election.FailsafeMember{Name: "c"}
	for name, r := range map[string]struct {
		response func(*Member, *machine) string
		counts   bool
	}{
		"all promise": {response: func(*Member, *machine) string { return "" }, counts: true},
		"one refuses": {response: func(*Member, *machine) string { return "b: no" }},
		"another one joins": {response: func(m *Member, _ *machine) string {
			m.facts.Known.Cluster.Failsafe = append(m.facts.Known.Cluster.Failsafe, c)
			return ""
		}},
		"the fencer is frozen":         {response: func(_ *Member, p *machine) string { p.mute = true; return "" }},
		"another member holds the key": {response: func(m *Member, _ *machine) string { m.facts.Leadership.Revision++; return "" }},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			leadership := lead(t, m, "a")
			m.facts.Known.Cluster.Failsafe = []election.FailsafeMember{{Name: "a"}, b}
			if _, err := held(m, m.deadline.ensureArmed)(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			m.peers.impl = promisers{response: func() string { return r.response(m, p) }}
			sent := m.rt.Now()
			if err := held(m, m.failsafe.requestPromises)(t.Context(), m.latest(), []election.FailsafeMember{b}); err != nil {
				t.Fatal(err)
			}
			var want election.Instant
			if r.counts {
				want = sent
			}
			if m.facts.Leadership.Promised != want || (m.facts.Promises.Last.Refused == "") != r.counts ||
				m.facts.Promises.Last.InFlight {
				t.Errorf("%s: the leader lease is %+v, was %+v; refused: %q", name, m.facts.Leadership, leadership,
					m.facts.Promises.Last.Refused)
			}
		})
	}
}
