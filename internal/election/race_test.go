package election

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func raceRows() []row {
	barred := func(name, why string, with func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.not_eligible", problem: true, with: with, contains: why, wake: time.Second}
	}
	yield := func(name, why string, with func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.yield", with: with, contains: why, wake: raceRetry}
	}
	stale := func(v *View) {
		v.Probes.StartedAt, v.Probes.DoneAt = testNow-1500*time.Millisecond, testNow-1200*time.Millisecond
	}
	manual := func(name string) FailoverRequest { return FailoverRequest{Candidate: name, ModRevision: 90} }
	return []row{
		{
			name: "nofailover", view: vacant(), rule: "race.not_eligible", contains: "nofailover", wake: time.Second,
			with: func(v *View) { v.Self.Tags.NoFailover = true },
		},
		barred("a promise", "failsafe promise", func(v *View) { v.Fencer.PromiseUntil = testNow + time.Second }),
		barred("an unresponsive fencer", "fencer", func(v *View) { v.Fencer.Alive = false }),
		barred("no lease", "no lease in the consensus store", func(v *View) { v.Lease = 0 }),
		barred("an unknown system identifier", "system identifier", func(v *View) { v.Local.SystemID = "" }),
		barred("a recently failed promotion (row H-055)", "failed recently", func(v *View) {
			v.Results = []JobResult{failed(JobPromote, ClassOther, 1, 9*time.Second)}
		}),
		barred("a recently failed start", "failed recently", func(v *View) {
			v.Results = []JobResult{failed(JobStart, ClassEnv, 1, 9*time.Second)}
		}),
		barred("not in the synchronous set", "synchronous",
			func(v *View) { v.Store.Cluster.Sync = SyncState{Leader: "a", Standbys: []string{"c"}} }),
		barred("not in the failsafe list (row H-069)", "failsafe", func(v *View) {
			v.Policy.FailsafeMode = true
			v.Store.Cluster.Failsafe = []FailsafeMember{{Name: "a"}, {Name: "c"}}
		}),
		barred("an unknown position", "is unknown", func(v *View) { v.Local.LSN = 0 }),
		barred("an unknown timeline", "is unknown", func(v *View) { v.Local.Timeline = 0 }),
		barred("an older timeline", "behind the cluster's timeline 2", func(v *View) {
			v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
		}),
		barred("too far behind the leader's last position", "50 bytes behind",
			func(v *View) { v.Policy.MaximumLag, v.Local.LSN = 49, 50 }),
		{
			name: "an old failure is ignored", view: vacant(), rule: "race.acquire", want: acquiredByB(),
			with: func(v *View) { v.Results = []JobResult{failed(JobStart, ClassEnv, 1, 10*time.Second)} },
		},
		{
			name: "a canceled start is not a failure", view: vacant(), rule: "race.acquire", want: acquiredByB(),
			with: func(v *View) { v.Results = []JobResult{failed(JobStart, ClassCanceled, 1, time.Second)} },
		},
		{
			name: "priority zero with nofailover false may lead (row C-131)", view: vacant(), rule: "race.yield",
			with: func(v *View) { v.Self.Tags.FailoverPriority = 0 }, contains: "higher failover_priority",
		},
		{
			name: "yields to a named candidate that responds", view: vacant(), rule: "race.leave_to_candidate",
			wake: raceRetry,
			with: func(v *View) { v.Store.Cluster.Failover = manual("c") }, contains: "requested candidate c",
		},
		{
			name: "no wait for an unresponsive named candidate (row H-192)", view: vacant(), rule: "race.acquire",
			want: acquiredByB(),
			with: func(v *View) { v.Store.Cluster.Failover = manual("a") },
		},
		{
			name: "no wait for an ineligible named candidate (row H-192)", view: vacant(), rule: "race.acquire",
			want: acquiredByB(),
			with: func(v *View) {
				v.Store.Cluster.Failover = manual("c")
				setProbe(v, "c", func(p *Probe) { p.NoFailover = true })
			},
		},
		{
			name: "the wait for an inactive named candidate is bounded", view: vacant(), rule: "race.acquire",
			want: acquiredByB(),
			with: func(v *View) {
				v.Store.Cluster.Failover = manual("c")
				v.Store.Vacancy.Since = testNow - time.Minute
			},
		},
		{
			name: "waits for a recently named candidate", view: vacant(), rule: "race.leave_to_candidate",
			with: func(v *View) {
				v.Store.Cluster.Failover = manual("c")
				v.Store.Vacancy.Since, v.Store.FailoverAt = testNow-time.Minute, testNow-time.Second
			},
		},
		{
			name: "a switchover scheduled for later has no candidate yet", view: vacant(), rule: "race.acquire",
			want: acquiredByB(),
			with: func(v *View) {
				v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "c", ScheduledAt: testWall.Add(time.Hour), ModRevision: 90}
			},
		},
		{
			name: "queries the store while the lease may be valid", view: vacant(), rule: "race.wait_lease",
			wake: leaseCheckInterval,
			with: func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.Unknown },
			want: []Action{CheckLease{Lease: leaseOf("a")}},
		},
		{
			name: "probes the peers while the lease may be valid", view: vacant(), rule: "race.wait_lease",
			wake: leaseCheckInterval,
			with: func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.No; v.Probes = Probes{} },
			want: []Action{CheckLease{Lease: leaseOf("a")}, ProbePeers{}},
		},
		{
			name: "an unknown lease cannot be queried", view: vacant(), rule: "race.wait_lease", wake: leaseCheckInterval,
			with: func(v *View) { v.Store.Vacancy = Vacancy{Since: testNow - time.Second} },
		},
		{
			name: "stale responses do not count", view: vacant(), rule: "race.probe", with: stale,
			want: []Action{ProbePeers{}}, wake: raceRetry,
		},
		{
			name: "responses from before the vacancy do not count", view: vacant(), rule: "race.probe",
			with: func(v *View) { v.Store.Vacancy.Since = testNow - 200*time.Millisecond }, want: []Action{ProbePeers{}},
		},
		{
			name: "waits for a running probe", view: vacant(), rule: "race.probe",
			with: func(v *View) { v.Probes.StartedAt = testNow },
		},
		{
			name: "a Patroni leader that stepped down with the most WAL may lead again", view: vacant(),
			rule: "race.cancel_switchover", problem: true, wake: raceRetry,
			with:     patroniReleased(101, nil),
			want:     []Action{ClearFailover{Revision: 90, Why: "no member has all the WAL that a has"}},
			contains: "switchover canceled",
		},
		{
			name: "the priority of a Patroni leader that stepped down is ignored (row H-037)", view: vacant(),
			rule: "race.acquire", want: acquiredByB(),
			with: patroniReleased(100, func(v *View) { setProbe(v, "a", func(p *Probe) { p.Priority = 2 }) }),
		},
		{
			name: "a third member has all of the Patroni leader's WAL", view: vacant(), rule: "race.yield",
			with: patroniReleased(101, func(v *View) { setProbe(v, "c", func(p *Probe) { p.LSN = 101 }) }),
		},
		{
			name: "a Patroni leader stepped down for a named candidate", view: vacant(), rule: "race.acquire",
			want: acquiredByB(),
			with: patroniReleased(101, func(v *View) { v.Store.Cluster.Failover.Candidate = "b" }),
		},
		{
			name: "a Patroni leader has a switchover scheduled for later", view: vacant(), rule: "race.yield",
			with: patroniReleased(101, func(v *View) { v.Store.Cluster.Failover.ScheduledAt = testWall.Add(time.Hour) }),
		},
		{
			name: "a Patroni leader without a switchover request", view: vacant(), rule: "race.yield",
			with: patroniReleased(101, func(v *View) { v.Store.Cluster.Failover = FailoverRequest{} }),
		},
		yield("another member responds as a primary", "running as a primary",
			func(v *View) { setProbe(v, "c", func(p *Probe) { p.Role = pgstate.RolePrimary }) }),
		yield("another member is on a later timeline with a lower LSN", "timeline 2", func(v *View) {
			setProbe(v, "c", func(p *Probe) { p.Timeline, p.LSN = 2, 50 })
		}),
		{
			name: "probes again after yielding for a while", view: vacant(), rule: "race.yield",
			with: func(v *View) {
				setProbe(v, "c", func(p *Probe) { p.LSN = 101 })
				v.Probes.DoneAt = testNow - 200*time.Millisecond
			},
			want: []Action{ProbePeers{}}, contains: "1 bytes ahead",
		},
		{
			name: "a higher LSN on an older timeline is ignored", view: vacant(), rule: "race.acquire",
			with: func(v *View) { v.Local.Timeline = 2; setProbe(v, "c", func(p *Probe) { p.LSN = 500 }) },
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 2, NextTimeline: 3 + ForeignTimelines, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			name: "after a Patroni leader the next timeline ID is used", view: vacant(), rule: "race.acquire",
			with: func(v *View) { v.Local.Timeline, v.Store.Vacancy.Revision = 2, leaderRev+1 },
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			name: "the leader epoch reserves a timeline above all earlier reservations (hazard 10)", view: vacant(),
			rule: "race.acquire",
			with: func(v *View) { v.Store.Cluster.LeaderEpoch.NextTimeline = 7 },
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 8, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
		{
			name: "the candidate of a manual failover wins although another member is ahead", view: vacant(),
			rule: "race.acquire", want: acquiredByB(),
			with: func(v *View) {
				v.Store.Cluster.Failover = manual("b")
				setProbe(v, "c", func(p *Probe) { p.LSN = 500 })
			},
		},
		{
			name: "a manual failover does not override a running primary", view: vacant(), rule: "race.yield",
			with: func(v *View) {
				v.Store.Cluster.Failover = manual("b")
				setProbe(v, "c", func(p *Probe) { p.Role = pgstate.RolePrimary })
			},
		},
	}
}

// patroniReleased makes member a a Patroni leader that stepped down on request and reports the given position.
func patroniReleased(lsn pgstate.LSN, with func(*View)) func(*View) {
	return func(v *View) {
		v.Store.Vacancy.Patroni = "a"
		v.Store.Cluster.Failover = FailoverRequest{Leader: "a", ModRevision: 90}
		setProbe(v, "a", func(p *Probe) {
			*p = Probe{Name: "a", Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: lsn, Priority: 1}
		})
		if with != nil {
			with(v)
		}
	}
}

// TestRace_PatroniVectors covers rows H-031 to H-043. This member is b at LSN 100, the last known position is 100, and
// a is the former leader.
func TestRace_PatroniVectors(t *testing.T) {
	responds := func(name string, lsn pgstate.LSN, f func(*Probe)) func(*View) {
		return func(v *View) {
			setProbe(v, name, func(p *Probe) {
				p.Responded, p.Role, p.Timeline, p.LSN, p.Priority = true, pgstate.RoleStandby, 1, lsn, 1
				if f != nil {
					f(p)
				}
			})
		}
	}
	lag := func(own pgstate.LSN) func(*View) {
		return func(v *View) { v.Policy.MaximumLag, v.Local.LSN = 50, own; v.Probes.Responses = nil }
	}
	alone := func(own pgstate.LSN, f func(*View)) func(*View) {
		return func(v *View) {
			lag(own)(v)
			v.Policy.StandbyCluster, v.Policy.Remote = true, Source{Name: pgstate.RemoteCluster, ConnURL: "postgres://remote:5432"}
			v.Local.Members = []string{}
			for i := range v.Store.Cluster.Members {
				v.Store.Cluster.Members[i].Role, v.Store.Cluster.Members[i].DataID = "uninitialized", ""
			}
			if f != nil {
				f(v)
			}
		}
	}
	unpublished := func(seen int64) func(*View) {
		return func(v *View) {
			lag(1)(v)
			v.Store.Cluster.Status.ModRevision = 7
			r := &v.Store.Cluster.LeaderEpoch
			r.StatusRevision, r.LSN, r.ParentTimeline, r.NextTimeline = seen, 1, 0, v.Local.Timeline
		}
	}
	sync := func(quorum int, voters string, f func(*View)) func(*View) {
		return func(v *View) {
			v.Policy.Sync.Mode = SyncQuorum
			v.Store.Cluster.Sync = SyncState{Leader: "a", Quorum: quorum, Standbys: strings.Split(voters, ","), ModRevision: 55}
			f(v)
		}
	}
	timelineTwo := func(v *View) {
		v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
	}
	// promoted models a last leader that acquired the key at the given LSN and was promoted to timeline 2.
	promoted := func(at pgstate.LSN, f func(*View)) func(*View) {
		return func(v *View) {
			timelineTwo(v)
			r := &v.Store.Cluster.LeaderEpoch
			r.ParentTimeline, r.NextTimeline, r.LSN = 1, 2, at
			if f != nil {
				f(v)
			}
		}
	}
	for _, tc := range []struct {
		name string
		with func(*View)
		may  bool
	}{
		{"H-031 no other member", func(v *View) { v.Probes.Responses = nil }, true},
		{"H-031 c is down", func(v *View) { setProbe(v, "c", func(p *Probe) { *p = Probe{Name: "c"} }) }, true},
		{"H-031 c has the same LSN", responds("c", 100, nil), true},
		{"H-032 c is ahead", responds("c", 101, nil), false},
		{"H-033 c is ahead but nofailover", responds("c", 101, func(p *Probe) { p.NoFailover = true }), true},
		{"H-033 c is ahead but its watchdog failed", responds("c", 101, func(p *Probe) { p.WatchdogFailed = true }), true},
		{"H-034 a responds as a primary", responds("a", 100, func(p *Probe) { p.Role = pgstate.RolePrimary }), false},
		{"H-035, stricter than Patroni: a is a primary tagged nofailover and thus a second writer", responds("a", 100, func(p *Probe) {
			p.Role, p.NoFailover = pgstate.RolePrimary, true
		}), false},
		{"H-036 c has the same LSN and a higher priority", responds("c", 100, func(p *Probe) { p.Priority = 2 }), false},
		{"H-037 the former leader has the same LSN and a higher priority", responds("a", 100, func(p *Probe) { p.Priority = 2 }), true},
		{"H-038 LSN 50 with maximum_lag 50", lag(50), true},
		{"H-038 LSN 49 with maximum_lag 50", lag(49), false},
		{"LSN 1 with maximum_lag 50, on the timeline of a leader that published no position", unpublished(7), true},
		{"LSN 1 with maximum_lag 50, on the timeline of a leader that published a position", unpublished(6), false},
		{"H-039 LSN 1 with maximum_lag 50, manual failover", func(v *View) { lag(1)(v); v.Store.Cluster.Failover = FailoverRequest{Candidate: "b"} }, true},
		{"LSN 1 with maximum_lag 50, only member of a standby cluster with data", alone(1, nil), true},
		{"LSN 1 in a standby cluster, a member that had data is absent", alone(1, func(v *View) { v.Local.Members = []string{"gone"} }), false},
		{"LSN 1 in a standby cluster, members with data unknown", alone(1, func(v *View) { v.Local.Members = nil }), false},
		{"H-040 timeline 1, cluster on 2, regardless of check_timeline", timelineTwo, false},
		{"H-040 timeline unknown, cluster on 2", func(v *View) { timelineTwo(v); v.Local.Timeline = 0 }, false},
		{"H-041 timeline 1, cluster on 2, local WAL is a prefix of the last leader's", promoted(100, nil), true},
		{"H-040 local WAL is a prefix, with check_timeline", promoted(100, func(v *View) { v.Policy.CheckTimeline = true }), false},
		{"timeline 1, cluster on 2, local WAL diverged from the last leader's", promoted(99, nil), false},
		{"timeline 1, cluster on 3 after another leader", promoted(100, func(v *View) {
			v.Store.Cluster.History = append(v.Store.Cluster.History, TimelineRecord{Timeline: 2})
		}), false},
		{"timeline 1, cluster and c on 2", promoted(100, responds("c", 100, func(p *Probe) { p.Timeline = 2 })), false},
		{"H-041 timeline 1, cluster on 2, manual failover", func(v *View) { timelineTwo(v); v.Store.Cluster.Failover = FailoverRequest{Candidate: "b"} }, true},
		{"LSN 1 with maximum_lag 50, candidate of a due switchover", func(v *View) { lag(1)(v); v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b"} }, true},
		{"LSN 1 with maximum_lag 50, candidate of a later switchover", func(v *View) {
			lag(1)(v)
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ScheduledAt: v.Wall.Add(time.Hour)}
		}, false},
		{"H-042 synchronous, c of the set is ahead", sync(0, "b,c", responds("c", 101, nil)), false},
		{"H-043 synchronous, the former leader is ahead as a standby", sync(0, "b", responds("a", 101, nil)), true},
		{"H-044 quorum 0, only voter, no responses", sync(0, "b", func(v *View) { v.Probes.Responses = nil }), true},
		{"H-045 quorum 1, c is down", sync(1, "b,c", func(v *View) { v.Probes.Responses = nil }), false},
		{"H-045 quorum 1, c's server is not up", sync(1, "b,c", responds("c", 0, nil)), false},
		{"H-045 quorum 1, c is ahead", sync(1, "b,c", responds("c", 101, nil)), false},
		{"H-046 quorum 1, c has the same LSN", sync(1, "b,c", responds("c", 100, nil)), true},
		{"H-046 quorum 1, c is behind", sync(1, "b,c", responds("c", 90, nil)), true},
		{"H-047 quorum 1, c is down, the former leader has the same LSN", sync(1, "b,c", func(v *View) { v.Probes.Responses = nil; responds("a", 100, nil)(v) }), true},
		{"H-048 quorum 1, c is down, the former leader is ahead", sync(1, "b,c", func(v *View) { v.Probes.Responses = nil; responds("a", 101, nil)(v) }), false},
		{"H-049, stricter than Patroni: not a voter, and all voters are behind", sync(1, "c,d", func(v *View) { responds("c", 90, nil)(v); responds("d", 90, nil)(v) }), false},
		{"H-050 quorum 1, the former leader itself, no responses", sync(1, "a,c", func(v *View) { v.Store.Cluster.Sync.Leader = "b"; v.Probes.Responses = nil }), true},
		{"H-050 quorum 1, the former leader itself, a voter is ahead", sync(1, "a,c", func(v *View) { v.Store.Cluster.Sync.Leader = "b"; responds("c", 101, nil)(v) }), false},
		{"H-051 quorum 1, c has the same LSN and nofailover", sync(1, "b,c", responds("c", 100, func(p *Probe) { p.NoFailover = true })), false},
		{"H-051 quorum 1, c has the same LSN and a higher priority", sync(1, "b,c", responds("c", 100, func(p *Probe) { p.Priority = 2 })), false},
		{"a voter on an older timeline is behind", sync(1, "b,c", func(v *View) { v.Local.Timeline = 2; responds("c", 900, nil)(v) }), true},
		{"manual failover to a member outside the set", sync(1, "c,d", func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Candidate: "b"} }), true},
		{"switchover to a member outside the set", sync(1, "c,d", func(v *View) { v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b"} }), false},
		{"a member outside the set is ahead", sync(0, "b", responds("d", 101, nil)), true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := vacant()
			v.Store.Vacancy.Since = testNow - testTTL // Patroni too decides after its probes have timed out
			tc.with(&v)
			p := Decide(v)
			if got := acquires(p); got != tc.may {
				t.Errorf("may acquire: got %t, want %t (%s)", got, tc.may, p)
			}
		})
	}
}

func acquires(p Plan) bool {
	return slices.ContainsFunc(p.Actions, func(a Action) bool { _, ok := a.(AcquireLeader); return ok })
}

// TestVacancyProven covers the evidence that does and does not prove that the former leader cannot write (hazard 5).
func TestVacancyProven(t *testing.T) {
	wait := VacancyWait(testTTL, testMargin)
	release := func(of, at int64) func(*View) {
		return func(v *View) {
			v.Store.Vacancy.LeaseExpired = pgstate.No
			v.Store.Cluster.Release = Release{LeaderRevision: of, Name: "a", ModRevision: at}
		}
	}
	// startedLate makes b an agent that first read the store after the key was deleted.
	startedLate := func(f func(*View)) func(*View) {
		return func(v *View) {
			f(v)
			v.Store.Vacancy.Revision, v.Store.Vacancy.Lease = 0, 0
		}
	}
	// patroni makes c a Patroni member whose key at this revision was deleted while its lease is valid.
	patroni := func(gone int64, responds pgstate.Role) func(*View) {
		return func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - time.Second, Revision: gone, Lease: 11, LeaseExpired: pgstate.No, Patroni: "c"}
			setMember(v, "c", func(m *Member) { m.PghaVersion = "" })
			for i := range v.Probes.Responses {
				if p := &v.Probes.Responses[i]; p.Name == "c" {
					p.Role, p.Responded = responds, responds != pgstate.RoleUnknown
				}
			}
		}
	}
	fresh := func(v *View) {
		v.Store.Cluster.LeaderEpoch, v.Store.Cluster.Status = LeaderEpoch{}, Status{}
		v.Store.Vacancy = Vacancy{Since: testNow - time.Second}
	}
	for _, tc := range []struct {
		name   string
		with   func(*View)
		proven bool
	}{
		{"the lease has expired", func(*View) {}, true},
		{"a deleted key with a live lease", func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.No }, false},
		{"a deleted key whose lease was not queried", func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.Unknown }, false},
		{"the key exists", func(v *View) { v.Store.Vacancy = Vacancy{} }, false},
		{"a release record for this key", release(leaderRev, 90), true},
		{"a release record of an older key", release(leaderRev-1, 90), false},
		{"a release record for a later key", release(leaderRev+1, 90), false},
		{"a release record that is older than the leader epoch", release(leaderRev, leaderRev-1), false},
		{"a release record read by an agent that started later", startedLate(func(v *View) {
			release(leaderRev, 90)(v)
			v.Store.Cluster.Release.Checkpoint, v.Store.Cluster.Release.Timeline = v.Local.LSN, v.Local.Timeline
		}), true},
		{"a stale release record read by an agent that started later", startedLate(release(leaderRev-20, leaderRev-10)), false},
		{
			"a release record older than a Patroni leader's position, read by an agent that started later",
			startedLate(func(v *View) { release(leaderRev, 90)(v); v.Store.Cluster.Status.ModRevision = 95 }), false,
		},
		{"waited for ttl and margin", func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - wait, Revision: leaderRev, Lease: 11, LeaseExpired: pgstate.No}
		}, true},
		{"waited a nanosecond less", func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - wait + 1, Revision: leaderRev, Lease: 11, LeaseExpired: pgstate.No}
		}, false},
		{"waited less than Patroni's minimum ttl, with a Patroni member", func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - wait, Revision: leaderRev, Lease: 11, LeaseExpired: pgstate.No}
			setMember(v, "c", func(m *Member) { m.PghaVersion = "" })
		}, false},
		{"waited for Patroni's minimum ttl, with a Patroni member", func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - VacancyWait(PatroniTTL, testMargin), Revision: leaderRev, Lease: 11, LeaseExpired: pgstate.No}
			setMember(v, "c", func(m *Member) { m.PghaVersion = "" })
		}, true},
		{"a Patroni member deleted its key and responds as a standby", patroni(leaderRev+1, pgstate.RoleStandby), true},
		{"a Patroni member's key was deleted and it responds as a primary", patroni(leaderRev+1, pgstate.RolePrimary), false},
		{"a Patroni member deleted its key and does not respond", patroni(leaderRev+1, pgstate.RoleUnknown), false},
		{"the holder is not known to be Patroni, and a Patroni member responds as a standby", func(v *View) {
			patroni(leaderRev+1, pgstate.RoleStandby)(v)
			v.Store.Vacancy.Patroni = ""
		}, false},
		{"a Patroni member other than the holder responds as a standby", func(v *View) {
			patroni(leaderRev+1, pgstate.RoleStandby)(v)
			v.Store.Vacancy.Patroni = "d"
		}, false},
		{"a Patroni member responds as a standby, and the store was replaced", func(v *View) {
			patroni(leaderRev+1, pgstate.RoleStandby)(v)
			v.Store.Vacancy.Replaced = true
		}, false},
		{"there has never been a leader", fresh, true},
		{"no pgha leader ever, but a Patroni member exists", func(v *View) { fresh(v); setMember(v, "c", func(m *Member) { m.PghaVersion = "" }) }, false},
		{"no pgha leader ever, but a position was published", func(v *View) { fresh(v); v.Store.Cluster.Status = Status{Optime: 100, ModRevision: statusRev} }, false},
		{"no pgha leader ever, but there is a history", func(v *View) { fresh(v); v.Store.Cluster.HistorySeen = true }, false},
		{"replaced store: an unknown lease proves nothing", func(v *View) { v.Store.Vacancy.Replaced = true }, false},
		{"replaced store: a release record proves nothing", func(v *View) { release(leaderRev, 90)(v); v.Store.Vacancy.Replaced = true }, false},
		{"replaced store: the absence of leaders proves nothing", func(v *View) { fresh(v); v.Store.Vacancy.Replaced = true }, false},
		{"replaced store: a longer ttl may have been lost", func(v *View) { v.Store.Vacancy = Vacancy{Since: testNow - wait, Replaced: true} }, false},
		{"replaced store: waited for the longest common ttl and margin", func(v *View) {
			v.Store.Vacancy = Vacancy{Since: testNow - VacancyWait(assumedLostTTL, v.Policy.Margin), Replaced: true}
		}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := vacant()
			tc.with(&v)
			v.Probes.StartedAt = max(v.Probes.StartedAt, v.Store.Vacancy.Since)
			if got := vacancyProven(&v); got != tc.proven {
				t.Errorf("proven: got %t, want %t (%q)", got, tc.proven, vacancyUnproven(&v))
			}
			if v.Store.Vacancy.Since == 0 {
				return
			}
			if got := acquires(Decide(v)); got != tc.proven {
				t.Errorf("acquires: got %t, want %t", got, tc.proven)
			}
			v.LeaderLease = LeaderLease{}
			refused := Violation(v, Plan{Actions: []Action{AcquireLeader{}}})
			if tc.proven && refused != "" {
				t.Errorf("the guard refuses a proven vacancy: %s", refused)
			}
		})
	}
}

// A planned change queries the candidate, so CannotLead must not report votes that only an unplanned failover needs.
func TestCannotLead_ReportedToPeers(t *testing.T) {
	v := healthyStandby()
	v.Store.Cluster.Sync = SyncState{
		Leader: "a", Standbys: []string{v.Self.Name}, ModRevision: 7,
		QuorumConfig: &QuorumConfig{Epoch: v.Store.Cluster.LeaderEpoch.Epoch, LeaderData: "of a", Sets: []VoterSet{
			{Voters: []pgstate.Voter{{Name: v.Self.Name, Data: "own"}}, Wait: 1, Quorum: 1},
		}},
	}
	v.Local.DataID = "own"
	if why := CannotLead(v); why != "" {
		t.Errorf("while a leads: %s", why)
	}
	v.Fencer.PromiseUntil = v.Now + time.Second
	if why := CannotLead(v); why != "" {
		t.Errorf("while a leads and may hand over to a member that promised: %s", why)
	}
	v.Store.Cluster.Leader = Leader{}
	if why := CannotLead(v); !strings.Contains(why, "failsafe promise") {
		t.Errorf("without a leader and with an active promise: %q", why)
	}
	whole := v
	whole.Store.Vacancy.Revision = 60
	whole.Store.Cluster.Release = Release{LeaderRevision: 60, ModRevision: whole.Store.Cluster.LeaderEpoch.ModRevision + 1}
	if why := CannotLead(whole); strings.Contains(why, "failsafe promise") {
		t.Errorf("the leader that received the promise has released its key: %s", why)
	}
	whole.Store.Rollback.At = v.Now - time.Second
	if why := CannotLead(whole); !strings.Contains(why, "failsafe promise") {
		t.Errorf("a release record in a rolled-back store is trusted: %q", why)
	}
	v.Fencer.PromiseUntil = 0
	if CannotLead(v) == "" {
		t.Error("the vacant key of a synchronous cluster can be acquired on lease expiry")
	}
	v.Fencer.Unmet = "its fencer lacks something"
	if why := CannotLead(v); why != v.Fencer.Unmet {
		t.Errorf("with an unmet fencer requirement: %q", why)
	}
	v.Fencer.Unmet = ""
	v.Self.Tags.NoFailover = true
	if CannotLead(v) == "" {
		t.Error("a member tagged nofailover can lead")
	}
}

// The history may end with the timeline of a leader that failed before any standby followed it. In the synchronous
// modes the leader epoch takes precedence.
func TestIneligible_IgnoresAbandonedTimeline(t *testing.T) {
	v := healthyStandby()
	c := &v.Store.Cluster
	c.HistorySeen, c.History = true, []TimelineRecord{{Timeline: v.Local.Timeline + 3}}
	c.LeaderEpoch.ParentTimeline, c.LeaderEpoch.NextTimeline = v.Local.Timeline, v.Local.Timeline+9
	if ineligible(&v) == "" {
		t.Error("with asynchronous replication a member behind the cluster's timeline may lead")
	}
	c.Sync = SyncState{Leader: "a", Standbys: []string{v.Self.Name}, ModRevision: 7}
	if why := ineligible(&v); why != "" {
		t.Errorf("on the last leader's parent timeline: %s", why)
	}
	c.LeaderEpoch.ParentTimeline++
	if ineligible(&v) == "" {
		t.Error("a member on a timeline older than the last leader's parent may lead")
	}
}

// pendingRows covers races against a member that could lead soon. In the basic case all processes were suspended for
// longer than the TTL, and the fencer has just killed the last leader's server, which has more WAL than the others.
func pendingRows() []row {
	with := func(s PendingCandidate, more func(*View)) func(*View) {
		return func(v *View) {
			setProbe(v, "a", func(p *Probe) { *p = Probe{Name: "a", Pending: s} })
			if more != nil {
				more(v)
			}
		}
	}
	waits := func(name, contains string, s PendingCandidate, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.wait_better", contains: contains, with: with(s, more), wake: raceRetry}
	}
	leads := func(name string, s PendingCandidate, more func(*View)) row {
		return row{name: name, view: vacant(), rule: "race.acquire", want: acquiredByB(), with: with(s, more)}
	}
	ahead := PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	since := func(d time.Duration) func(*View) { return func(v *View) { v.Store.Vacancy.Since = testNow - d } }
	shutDown := func(end pgstate.LSN) func(*View) {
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
	leaseReplaced := func(ago, vacantFor time.Duration) func(*View) {
		return func(v *View) { v.LeaseReplacedAt, v.Store.Vacancy.Since = testNow-ago, testNow-vacantFor }
	}
	late := Probe{Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 90, Priority: 2, WatchdogFailed: true}
	behind := Probe{Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 90, Priority: 2}
	behindAfterShutdown := func(vacantFor time.Duration) func(*View) {
		return func(v *View) { shutDown(100)(v); preferred(behind, vacantFor)(v) }
	}
	silent := func(vacantFor time.Duration, change func(*View, *Member)) func(*View) {
		return func(v *View) {
			c := v.Store.Cluster.member("c")
			c.State = StateRunning
			change(v, c)
			v.Probes.Responses, v.Store.Vacancy.Since = []Probe{{Name: "c"}}, testNow-vacantFor
		}
	}
	unchanged := func(*View, *Member) {}
	const startTimeout = 300 * time.Second
	// The last leader has registered again.
	returned := func(vacantFor time.Duration, change func(*View, *Member)) func(*View) {
		return func(v *View) {
			since(vacantFor)(v)
			c := &v.Store.Cluster
			a := *c.member("c")
			a.Name, a.State = "a", StateStarting
			change(v, &a)
			c.Members = append([]Member{a}, slices.DeleteFunc(c.Members, func(m Member) bool { return m.Name == "a" })...)
		}
	}
	missed := func(state MemberState, tags Tags) func(*View) {
		return returned(2*testTTL, func(v *View, a *Member) {
			a.State, a.Tags = state, tags
			setProbe(v, "a", func(p *Probe) { p.Missed = true })
		})
	}
	return []row{
		waits("the last leader's crash recovery outlasts the ttl", "a has 70 more bytes", ahead,
			returned(startTimeout-time.Second, unchanged)),
		waits("the last leader misses the probes during its crash recovery", "not responding yet", PendingCandidate{},
			missed(StateStarting, Tags{})),
		waits("the last leader misses the probes after its crash recovery", "not responding yet", PendingCandidate{},
			missed(StateRunning, Tags{})),
		leads("the wait for a crash recovery ends after primary_start_timeout", ahead, returned(startTimeout, unchanged)),
		leads("no wait for the recovery of a leader that fails to start", PendingCandidate{},
			missed(StateStartFailed, Tags{})),
		leads("no wait for the recovery of a leader that is tagged nofailover", PendingCandidate{},
			missed(StateStarting, Tags{NoFailover: true})),
		leads("no wait for the recovery of a leader that replies that it cannot lead", PendingCandidate{},
			returned(testTTL, func(v *View, _ *Member) { v.LeaseReplacedAt = testNow - testTTL })),
		leads("no wait for the recovery of a leader that released the key", ahead,
			returned(testTTL, func(v *View, _ *Member) {
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
			})),
		waits("a standby missed the probe", "c has not reported its WAL position", PendingCandidate{},
			silent(testTTL-time.Second, unchanged)),
		waits("a standby missed the probe after a crashed leader released the key", "c has not reported its WAL position",
			PendingCandidate{}, silent(time.Second, func(v *View, _ *Member) { shutDown(0)(v); v.Store.Vacancy.Revision = leaderRev })),
		leads("a standby missed the probes for the ttl", PendingCandidate{}, silent(testTTL, unchanged)),
		leads("a standby missed the probe but cannot have more WAL", PendingCandidate{},
			silent(time.Second, func(v *View, _ *Member) { shutDown(100)(v) })),
		leads("a standby that may not lead missed the probe", PendingCandidate{},
			silent(time.Second, func(_ *View, c *Member) { c.Tags.NoFailover = true })),
		waits("a member with a higher priority is still receiving the shutdown checkpoint",
			"c has a higher failover_priority", PendingCandidate{}, behindAfterShutdown(yieldTimeout/2)),
		leads("a member with a higher priority lacks the shutdown checkpoint for a second", PendingCandidate{},
			behindAfterShutdown(yieldTimeout)),
		leads("a member with a higher priority is behind after a crash", PendingCandidate{},
			preferred(behind, yieldTimeout/2)),
		waits("a member with a higher priority has not responded yet", "c has a higher failover_priority",
			PendingCandidate{}, preferred(Probe{}, yieldTimeout/2)),
		waits("a member with a higher priority has not yet established that it has all WAL",
			"c has a higher failover_priority", PendingCandidate{}, preferred(late, yieldTimeout/2)),
		leads("a member with a higher priority is unresponsive for the ttl", PendingCandidate{},
			preferred(Probe{}, testTTL)),
		waits("the last leader has more WAL and is starting", "a has 70 more bytes", ahead, nil),
		waits("the last leader's WAL position is not known yet", "not known yet",
			PendingCandidate{Expected: true, Timeline: 1}, nil),
		waits("a member on a later timeline is starting", "timeline 2",
			PendingCandidate{Expected: true, Timeline: 2, LSN: 90}, nil),
		waits("a member with more WAL is slow", "a has 70 more bytes", ahead, since(testTTL-time.Second)),
		leads("the wait for a member with more WAL ends after the ttl", ahead, since(testTTL)),
		leads("a starting member has no more WAL than this one",
			PendingCandidate{Expected: true, Timeline: 1, LSN: 100}, nil),
		leads("a starting member is on an older timeline", PendingCandidate{Expected: true, LSN: 170}, nil),
		waits("all leases expired and the last leader has not reported yet", "not responding yet",
			PendingCandidate{}, leaseReplaced(testTTL-time.Second, testTTL-time.Second)),
		leads("the wait after all leases expired ends after the ttl", PendingCandidate{},
			leaseReplaced(testTTL, testTTL)),
		leads("this member's lease expired long before the leader's", PendingCandidate{},
			leaseReplaced(testTTL+2*time.Second, time.Second)),
		leads("no wait for a member that cannot lead soon", PendingCandidate{}, nil),
		leads("no wait for a leader that released the key", ahead, func(v *View) {
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: leaderRev + 5}
		}),
		waits("a leader that shut down with more WAL is back after cluster-wide maintenance", "a has 70 more bytes",
			ahead, shutDown(170)),
		waits("a leader that shut down with more WAL is not back yet", "not responding yet", PendingCandidate{},
			shutDown(170)),
		leads("the wait for a leader that shut down with more WAL ends after the ttl", PendingCandidate{},
			func(v *View) { shutDown(170)(v); since(testTTL)(v) }),
		leads("no wait for a leader whose shutdown this member observed", PendingCandidate{}, func(v *View) {
			shutDown(170)(v)
			v.Store.Vacancy.Revision = leaderRev
		}),
		waits("a leader that was killed during its shutdown is not back yet", "not responding yet", PendingCandidate{},
			shutDown(0)),
		waits("a leader that was killed during its shutdown is in crash recovery", "a has 70 more bytes", ahead, shutDown(0)),
		waits("a leader whose key expired before this agent started is not back yet", "not responding yet",
			PendingCandidate{}, func(v *View) { v.Store.Vacancy.Revision = 0 }),
		waits("a leader that released an abandoned key missed the probe", "not responding yet", PendingCandidate{},
			func(v *View) {
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: 1000, Reason: ReasonAbandoned}
			}),
		waits("a standby with more WAL is slow after a crashed leader released the key", "c has 70 more bytes", ahead,
			func(v *View) {
				v.Store.Cluster.Release = Release{LeaderRevision: leaderRev, ModRevision: 1000}
				setProbe(v, "c", func(p *Probe) { *p = Probe{Name: "c", Pending: ahead} })
			}),
		leads("the wait for a leader that was killed ends after the ttl", PendingCandidate{},
			func(v *View) { shutDown(0)(v); since(testTTL)(v) }),
		leads("no wait for a crashed leader after the store's history was compacted", PendingCandidate{},
			func(v *View) { shutDown(0)(v); v.Store.LastLeader = "a" }),
		leads("no wait for a leader that shut down with no more WAL", PendingCandidate{}, shutDown(100)),
		waits("a long store outage does not count toward the wait", "a has 70 more bytes", ahead, func(v *View) {
			since(10 * testTTL)(v)
			v.Local.Since = testNow - time.Second
		}),
		leads("a manual failover to this member does not wait", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Candidate: "b", ModRevision: 90}
		}),
		leads("no wait for a leader that was requested to step down", ahead, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", ModRevision: 90}
		}),
	}
}

func TestPendingCandidacy_ReportsEndOfWAL(t *testing.T) {
	down := func(v *View) { v.Local.Server, v.Local.WALEnd = ServerDown, 170 }
	want := PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	for _, tc := range []struct {
		name string
		with func(*View)
		want PendingCandidate
	}{
		{"a stopped server", down, want},
		{"a starting server", func(v *View) { down(v); v.Local.Server = ServerStarting }, want},
		{"a standby that is replaying WAL", func(v *View) { v.Local.LSN, v.Local.WALEnd = 0, 170 }, want},
		{"without the store", func(v *View) { down(v); v.Store.FreshAt = testNow - testTTL }, PendingCandidate{true, 1, 170}},
		{"a standby without a lease", func(v *View) { v.Lease = 0 }, PendingCandidate{true, 1, 100}},
		{"a standby that could lead now", func(*View) {}, PendingCandidate{true, 1, 100}},
		{"a standby that follows a leader", func(v *View) { *v = healthyStandby() }, PendingCandidate{}},
		{"the last leader's unresponsive server", func(v *View) {
			v.Local.Server, v.Store.Cluster.LeaderEpoch.Holder = ServerUnresponsive, v.Self.Name
		}, PendingCandidate{true, 1, 0}},
		{"an unresponsive server", func(v *View) { down(v); v.Local.Server = ServerUnresponsive }, PendingCandidate{}},
		{"a server that fails to start", func(v *View) { down(v); v.Results = []JobResult{failed(JobStart, ClassEnv, 1, time.Second)} }, PendingCandidate{}},
		{"tagged nofailover", func(v *View) { down(v); v.Self.Tags.NoFailover = true }, PendingCandidate{}},
		{"a paused cluster", func(v *View) { down(v); v.Policy.Pause = true }, PendingCandidate{}},
		{"a stopping agent", func(v *View) { down(v); v.Stopping = true }, PendingCandidate{}},
		{"a directory without a cluster", func(v *View) { down(v); v.Local.Data = DataPartial }, PendingCandidate{}},
	} {
		v := vacant()
		tc.with(&v)
		if got := PendingCandidacy(v); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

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
