package election

import (
	"testing"
	"time"
)

// soonRows are the races against a member that could lead soon. The first is a cluster of which every process stood still for
// longer than the time to live: the fencer of who led has just ended its server, whose log goes on beyond the others'.
func soonRows() []row {
	with := func(s Soon, more func(*View)) func(*View) {
		return func(v *View) {
			setProbe(v, "a", func(p *Probe) { *p = Probe{Name: "a", Soon: s} })
			if more != nil {
				more(v)
			}
		}
	}
	waits := func(name, says string, s Soon, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.wait_better", says: says, with: with(s, more), wake: raceRetry}
	}
	leads := func(name string, s Soon, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.acquire", want: crown(), with: with(s, more)}
	}
	ahead := Soon{Expected: true, Timeline: 1, LSN: 170}
	cut := Soon{Expected: true, Timeline: 1, LSN: 170, NoStore: true}
	since := func(d time.Duration) func(*View) { return func(v *View) { v.Store.Vacancy.Since = testNow - d } }
	shutDown := func(end LSN) func(*View) {
		return func(v *View) {
			v.Store.Vacancy.Revision, v.Store.Vacancy.Lease = 0, 0
			v.Store.Cluster.Release = Release{Name: "a", LeaderRevision: leaderRev, ModRevision: 1000, Checkpoint: end, Timeline: 1}
		}
	}
	preferred := func(p Probe, vacantFor time.Duration) func(*View) {
		return func(v *View) {
			setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 })
			setProbe(v, "c", func(old *Probe) { p.Name = "c"; *old = p })
			v.Store.Vacancy.Since = testNow - vacantFor
		}
	}
	late := Probe{Answered: true, Role: RoleStandby, Timeline: 1, LSN: 90, Priority: 2, WatchdogFailed: true}
	return []row{
		waits("one with a higher priority has not answered yet", "c has the higher failover_priority", Soon{}, preferred(Probe{}, yieldTimeout/2)),
		waits("one with a higher priority has not seen yet that it has all of the log", "c has the higher failover_priority", Soon{}, preferred(late, yieldTimeout/2)),
		leads("one with a higher priority is silent for a second", Soon{}, preferred(Probe{}, yieldTimeout)),
		waits("who led last has more log and is on its way up", "a has 70 bytes more", ahead, nil),
		waits("who led last does not know yet where its log ends", "not known yet", Soon{Expected: true, Timeline: 1}, nil),
		waits("a member on a later timeline is on its way up", "timeline 2", Soon{Expected: true, Timeline: 2, LSN: 90}, nil),
		waits("a member with more log does not reach the store yet", "a has 70 bytes more", cut, since(noStoreTimeout-time.Second)),
		leads("a member with more log is waited for as long as the ttl", ahead, since(testTTL)),
		leads("and for five seconds without the store", cut, since(noStoreTimeout)),
		leads("a member on its way up has no more than this one", Soon{Expected: true, Timeline: 1, LSN: 100}, nil),
		leads("a member on its way up is on an older timeline", Soon{Expected: true, LSN: 170}, nil),
		leads("one that cannot lead soon is not waited for", Soon{}, nil),
		leads("one that gave the key up by itself is not waited for", ahead, func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
		}),
		waits("one that was shut down with more log is back, as after the maintenance of a whole cluster", "a has 70 bytes more", ahead, shutDown(170)),
		waits("one that was shut down with more log is not back yet", "does not answer yet", Soon{}, shutDown(170)),
		leads("one that was shut down with more log is waited for as long as the ttl", Soon{}, func(v *View) { shutDown(170)(v); since(testTTL)(v) }),
		leads("one that was shut down while this member stood by had given it everything, or was given up", Soon{}, func(v *View) {
			shutDown(170)(v)
			v.Store.Vacancy.Revision = leaderRev
		}),
		leads("one that was shut down with no more than this member has", Soon{}, shutDown(100)),
		waits("a store that was silent for long does not count as waiting", "a has 70 bytes more", ahead, func(v *View) {
			since(10 * testTTL)(v)
			v.Local.Since = testNow - time.Second
		}),
		leads("an operator who names this member does not wait", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		leads("one that was asked to go is not waited for", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", ModRevision: 90}
		}),
	}
}

func TestWhoCouldLeadSoonSaysWhereItsLogEnds(t *testing.T) {
	down := func(v *View) { v.Local.Server, v.Local.LogEnd = ServerDown, 170 }
	want := Soon{Expected: true, Timeline: 1, LSN: 170}
	for _, tc := range []struct {
		name string
		with func(*View)
		want Soon
	}{
		{"a server that was ended", down, want},
		{"a server on its way up", func(v *View) { down(v); v.Local.Server = ServerStarting }, want},
		{"a standby that reads its log", func(v *View) { v.Local.LSN, v.Local.LogEnd = 0, 170 }, want},
		{"without the store", func(v *View) { down(v); v.Store.FreshAt = testNow - testTTL }, Soon{true, 1, 170, true}},
		{"a standby without a lease", func(v *View) { v.Lease = 0 }, Soon{true, 1, 100, true}},
		{"a standby that could lead now", func(*View) {}, Soon{}},
		{"a server that does not answer", func(v *View) { down(v); v.Local.Server = ServerSilent }, Soon{}},
		{"a server that does not start", func(v *View) { down(v); v.Results = []JobResult{failed(JobStart, ClassEnv, 1, time.Second)} }, Soon{}},
		{"tagged nofailover", func(v *View) { down(v); v.Self.Tags.NoFailover = true }, Soon{}},
		{"a paused cluster", func(v *View) { down(v); v.Policy.Pause = true }, Soon{}},
		{"an agent that stops", func(v *View) { down(v); v.Stopping = true }, Soon{}},
		{"a directory without a cluster", func(v *View) { down(v); v.Local.Data = DataPartial }, Soon{}},
	} {
		v := vacant()
		tc.with(&v)
		if got := CouldLeadSoon(v); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
