package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The exhaustive tests try every combination of the facts below. They find cases that the tables and random Views miss,
// such as a gap in the rule order or a plan that the guard rejects.

type keyState uint8

const (
	keyAbsentProven keyState = iota
	keyAbsentUnproven
	keyNeverThere
	keyOther
	keyOtherStarting
	keyOwnRevision
	keyOwnNameOtherLease
	keyOwnLease
	keyStates
)

type leaderLeaseState uint8

const (
	leaderLeaseNone leaderLeaseState = iota
	leaderLeaseGood
	leaderLeaseAtMargin
	leaderLeaseExpired
	leaderLeaseStates
)

func walkKey(v *View, k keyState) {
	c := &v.Store.Cluster
	v.Store.Vacancy = Vacancy{}
	switch k {
	case keyAbsentProven, keyAbsentUnproven, keyNeverThere:
		c.Leader = Leader{}
		v.Store.Vacancy = Vacancy{Since: testNow - 500*time.Millisecond, Revision: leaderRev, Lease: leaseOf("a"), LeaseExpired: pgstate.No}
		if k == keyAbsentProven {
			v.Store.Vacancy.LeaseExpired = pgstate.Yes
		}
		if k == keyNeverThere {
			v.Store.Vacancy = Vacancy{Since: testNow - time.Second}
			c.LeaderEpoch, c.Status, c.Initialize = LeaderEpoch{}, Status{}, Initialize{State: BootstrapNever}
		}
	case keyOther, keyOtherStarting:
		c.Leader = Leader{Present: true, Name: "a", ModRevision: 95, Lease: leaseOf("a")}
		if k == keyOtherStarting {
			setMember(v, "a", func(m *Member) { m.State, m.Role = StateStarting, "replica" })
		}
	case keyOwnRevision:
		c.Leader = Leader{Present: true, Name: "b", ModRevision: leaderRev, Lease: leaseOf("b")}
	case keyOwnNameOtherLease:
		c.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: 99}
	case keyOwnLease:
		c.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: leaseOf("b")}
	}
}

func walkLeaderLease(v *View, s leaderLeaseState) {
	if s == leaderLeaseNone {
		return
	}
	v.LeaderLease = LeaderLease{Revision: leaderRev, Lease: leaseOf("b"), Sent: testNow - time.Second, TTL: testTTL}
	switch s {
	case leaderLeaseAtMargin:
		v.LeaderLease.Sent = testNow - testTTL + 2*testMargin
	case leaderLeaseExpired:
		v.LeaderLease.Sent = testNow - 2*testTTL
	}
}

// walk calls f with every combination of local server states for the given directory and signal file states.
func walk(datas []DataState, signals []bool, f func(Local)) {
	for _, data := range datas {
		for server := ServerUnknown; server <= ServerUnresponsive; server++ {
			for role := pgstate.RoleUnknown; role <= pgstate.RoleStandby; role++ {
				for _, signal := range signals {
					l := vacant().Local
					l.Data, l.Server, l.Role, l.Signal = data, server, role, signal
					f(l)
				}
			}
		}
	}
}

func TestDecide_Exhaustive(t *testing.T) {
	bools := []bool{false, true}
	views, hit := 0, make(map[RuleID]bool)
	try := func(jobs ...Job) func(Local) {
		return func(l Local) {
			for key := range keyStates {
				for own := range leaderLeaseStates {
					base := vacant()
					base.Store.Cluster.Members = []Member{testMember("a", "primary"), testMember("b", "replica"), testMember("c", "replica")}
					base.Local = l
					walkKey(&base, key)
					walkLeaderLease(&base, own)
					for _, job := range jobs {
						for _, pause := range bools {
							for _, stopping := range bools {
								v := base
								v.Job, v.Policy.Pause, v.Stopping = job, pause, stopping
								views++
								p, ok := mustBeSound(t, v)
								if !ok {
									t.Fatalf("after %d views", views)
								}
								hit[p.Rule] = true
							}
						}
					}
				}
			}
		}
	}
	walk([]DataState{DataUnknown, DataEmpty, DataCluster, DataPartial, DataForeign, DataUnreadable}, bools, try(Job{}))
	// While a job runs, it only matters whether the content of the directory is known.
	walk([]DataState{DataUnknown, DataCluster}, []bool{true}, try(
		Job{Kind: JobClone, Leader: "a", Peer: "c", For: leaderRev}, Job{Kind: JobStart, Writable: true}, Job{Kind: JobDemote},
		Job{Kind: JobPromote, Writable: true, Cancelling: true},
	))
	t.Logf("%d views, %d rules", views, len(hit))
}

// TestDecide_ExhaustiveDataDirectory combines the states of the leader key and the local history with earlier failures
// and operator commands.
func TestDecide_ExhaustiveDataDirectory(t *testing.T) {
	reinit, restart := []Command{{Kind: CommandReinit, ID: 1}}, []Command{{Kind: CommandRestart, ID: 3}}
	type past struct {
		from     string
		results  []JobResult
		commands []Command
	}
	pasts := []past{
		{},
		{commands: reinit},
		{commands: restart},
		{from: "c"},
		{from: "c", commands: reinit},
		{from: "c", commands: []Command{{Kind: CommandReinit, ID: 2, FromLeader: true}}},
	}
	for _, r := range []JobResult{
		failed(JobStart, ClassData, 2, time.Minute), failed(JobStart, ClassEnv, 5, time.Second), failed(JobRewind,
			ClassData, 2, time.Minute),
		failed(JobCompare, ClassPeer, 3, time.Minute), failed(JobClone, ClassPeer, 1, 0),
	} {
		pasts = append(pasts, past{results: []JobResult{r}}, past{results: []JobResult{r}, commands: reinit})
	}
	walk([]DataState{DataEmpty, DataCluster, DataPartial}, []bool{false, true}, func(l Local) {
		for divergence := DivergenceUnknown; divergence <= DivergenceIncomplete; divergence++ {
			for _, key := range []keyState{keyOther, keyOtherStarting, keyOwnNameOtherLease} {
				for _, w := range pasts {
					v := healthyStandby()
					walkKey(&v, key)
					l.Divergence, l.DivergenceFor = divergence, v.Store.Cluster.Leader.ModRevision
					l.Streaming = l.Server == ServerRunning && divergence == DivergenceNone
					v.Local, v.Self.Tags.ReplicateFrom, v.Results, v.Commands = l, w.from, w.results, w.commands
					v.Policy.Pause = l.Signal && divergence == DivergenceNone ||
						len(w.commands) > 0 && divergence == DivergenceRewind
					if _, ok := mustBeSound(t, v); !ok {
						t.FailNow()
					}
				}
			}
		}
	})
}
