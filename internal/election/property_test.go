package election

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// TestMain raises the number of random Views, which are cheap, and keeps failure files out of the source tree. A
// failing property prints the seed that replays it (-rapid.seed).
func TestMain(m *testing.M) {
	flag.Parse()
	given := make(map[string]bool)
	flag.Visit(func(f *flag.Flag) { given[f.Name] = true })
	for name, value := range map[string]string{"rapid.checks": "800", "rapid.nofailfile": "true"} {
		if given[name] {
			continue
		}
		if err := flag.Set(name, value); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

func TestDecide_AnyViewGetsSoundPlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		p := Decide(v)
		if bad := faults(v, p); len(bad) > 0 {
			t.Fatalf("%v\nplan: %s", bad, p)
		}
		if diff := cmp.Diff(p, Decide(v)); diff != "" {
			t.Fatalf("the same View got a different plan the second time:\n%s", diff)
		}
	})
}

func TestDecide_DoesNotModifyView(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		before := fmt.Sprintf("%#v", v)
		Decide(v)
		if after := fmt.Sprintf("%#v", v); after != before {
			t.Fatalf("before %s\nafter  %s", before, after)
		}
	})
}

func TestDecide_IndependentOfSliceOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		w := v
		w.Store.Cluster.Members = rapid.Permutation(v.Store.Cluster.Members).Draw(t, "members")
		w.Store.Cluster.Offers = rapid.Permutation(v.Store.Cluster.Offers).Draw(t, "offers")
		w.Store.Cluster.Failsafe = rapid.Permutation(v.Store.Cluster.Failsafe).Draw(t, "failsafe")
		w.Probes.Responses = rapid.Permutation(v.Probes.Responses).Draw(t, "answers")
		w.Local.Walsenders = rapid.Permutation(v.Local.Walsenders).Draw(t, "walsenders")
		w.Store.Cluster.Votes = rapid.Permutation(v.Store.Cluster.Votes).Draw(t, "votes")
		w.Local.Streamed = rapid.Permutation(v.Local.Streamed).Draw(t, "streamed")
		w.Results = rapid.Permutation(v.Results).Draw(t, "results")
		a, b := Decide(v), Decide(w)
		b.Reason = a.Reason // the reason names the first of several better members
		if diff := cmp.Diff(a, b); diff != "" {
			t.Fatalf("a different order changed the plan (-one +other):\n%s", diff)
		}
	})
}

// drastic reports whether an action must never result from missing information.
func drastic(v View, a Action) bool {
	switch a.(type) {
	case Demote, ReleaseLeader, StopServer, Rewind, Clone, AcquireLeader, Bootstrap, ClaimBootstrap, QuorumFailover,
		FreezeServer, CastVote, SetSync:
		return true
	}
	return makesWritable(v, a)
}

func TestDecide_UnknownFactsCauseNoDrasticAction(t *testing.T) {
	for name, forget := range map[string]func(*View){
		"an unread store":                func(v *View) { v.Store = Store{} },
		"an unobserved local server":     func(v *View) { v.Local = Local{} },
		"an unobserved directory":        func(v *View) { v.Local.Data, v.Local.SystemID = DataUnknown, "" },
		"a server in an unknown state":   func(v *View) { v.Local.Server = ServerUnknown },
		"an unobserved store and server": func(v *View) { v.Store, v.Local, v.Fencer, v.Probes = Store{}, Local{}, Fencer{}, Probes{} },
	} {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				v := anyView(t)
				v.Stopping = false // a stop is an explicit request
				if v.LeaderLease.Held() && !v.leads() {
					v.LeaderLease = LeaderLease{} // an expired leader lease is a known fact
				}
				forget(&v)
				p := Decide(v)
				for _, a := range p.Actions {
					// A holder may recreate its own deleted key.
					if _, ok := a.(AcquireLeader); ok && v.LeaderLease.Held() {
						continue
					}
					if drastic(v, a) {
						t.Fatalf("%s", p)
					}
				}
			})
		})
	}
}

func TestDecide_UnknownRoleCausesNoDrasticAction(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		v.Local.Role, v.Local.Signal = pgstate.RoleUnknown, false
		v.Local.Server = chance(t, "up", ServerRunning, ServerUnresponsive, ServerStarting)
		// an operator may request that an unresponsive leader is stopped
		v.Stopping, v.Store.Cluster.Failover = false, FailoverRequest{}
		if v.Local.Server == ServerStarting && v.ownCrashes() >= crashLoopFailover {
			v.Local.Crashes = Crashes{} // a crash loop is a known fact, and leader.abdicate acts on it during the restart
		}
		if v.LeaderLease.Held() && (!v.leads() || v.Local.Data != DataCluster || v.Policy.PrimaryStartTimeout != 0) {
			v.LeaderLease = LeaderLease{}
		}
		p := Decide(v)
		for _, a := range p.Actions {
			if _, ok := a.(AcquireLeader); !ok && drastic(v, a) {
				t.Fatalf("%s", p)
			}
		}
	})
}

func TestDecide_NoLeaderWithoutFencer(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		v.Fencer = Fencer{}
		p := Decide(v)
		for _, a := range p.Actions {
			_, offers := a.(OfferLease)
			_, takes := a.(AcquireLeader)
			if makesWritable(v, a) || offers || takes && !v.LeaderLease.Held() && !v.Policy.Pause {
				t.Fatalf("%s", p)
			}
		}
	})
}

func TestDecide_PausedServerIsLeftUnchanged(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		v.Policy.Pause, v.Stopping, v.Commands = true, false, nil
		v.Store.Cluster.Failover, v.Local.Data, v.Store.Cluster.Initialize.SystemID = FailoverRequest{}, DataCluster, testSystem
		if v.LeaderLease.Held() && v.Local.Role != pgstate.RolePrimary {
			v.LeaderLease = LeaderLease{}
		}
		p := Decide(v)
		for _, a := range p.Actions {
			if _, looks := a.(CompareHistory); IsJob(a) && !looks {
				t.Fatalf("%s", p)
			}
		}
	})
}

// TestRace_MostAdvancedEligibleMemberWins evaluates the decision of every member of one cluster after the leader has
// failed and all members have probed each other.
func TestRace_MostAdvancedEligibleMemberWins(t *testing.T) {
	type rank struct {
		timeline pgstate.Timeline
		lsn      pgstate.LSN
		priority int
	}
	better := func(a, b rank) bool {
		if a.timeline != b.timeline {
			return a.timeline > b.timeline
		}
		if a.lsn != b.lsn {
			return a.lsn > b.lsn
		}
		return a.priority > b.priority
	}
	rapid.Check(t, func(t *rapid.T) {
		names := []string{"b", "c", "d", "e"}[:rapid.IntRange(1, 4).Draw(t, "members")]
		ranks, barred := make(map[string]rank), make(map[string]bool)
		var members []Member
		for _, n := range names {
			ranks[n] = rank{chance(t, "timeline", pgstate.Timeline(1), 1, 2), chance(t, "lsn", pgstate.LSN(100), 101, 102), chance(t, "priority", 1, 2, 3)}
			barred[n] = chance(t, "nofailover", false, false, true)
			m := testMember(n, "replica")
			m.Tags = Tags{NoFailover: barred[n], FailoverPriority: ranks[n].priority}
			members = append(members, m)
		}
		for _, n := range names {
			v := vacant()
			v.Self = Self{Name: n, Tags: Tags{NoFailover: barred[n], FailoverPriority: ranks[n].priority}}
			v.Lease, v.Store.Cluster.Members = leaseOf(n), members
			v.Local.Timeline, v.Local.LSN = ranks[n].timeline, ranks[n].lsn
			v.Probes.Responses = []Probe{{Name: "a"}}
			for _, o := range names {
				if o != n {
					v.Probes.Responses = append(v.Probes.Responses, Probe{
						Name: o, Responded: true, Role: pgstate.RoleStandby, Timeline: ranks[o].timeline, LSN: ranks[o].lsn,
						Priority: ranks[o].priority, NoFailover: barred[o],
					})
				}
			}
			wins := !barred[n] &&
				!slices.ContainsFunc(names, func(o string) bool { return !barred[o] && better(ranks[o], ranks[n]) })
			if p := Decide(v); acquires(p) != wins {
				t.Fatalf("%s of %v (barred: %v) acquires: %t, want %t: %s", n, ranks, barred, acquires(p), wins, p)
			}
		}
	})
}

func TestLeads_AtMostOneMemberPerSnapshot(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		// Regardless of the leases that two members hold, a snapshot newer than both leaves at most one leader.
		c := anyCluster(t)
		c.Revision = storeRev
		if c.Leader.ModRevision == 95 { // written by c
			c.Leader.Name, c.Leader.Lease = "c", leaseOf("c")
		}
		v, w := anyView(t), anyView(t)
		w.Self.Name, w.Lease = "c", leaseOf("c")
		v.Store.Cluster, w.Store.Cluster = c, c
		v.LeaderLease.Revision, w.LeaderLease.Revision = leaderRev, 95
		if c.Leader.Present && v.leads() && w.leads() {
			t.Fatalf("both: %+v", c.Leader)
		}
	})
}

func TestDecide_WakeIsNotNegative(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := anyView(t)
		v.Wall = time.Time{}
		if p := Decide(v); p.Wake < 0 {
			t.Fatalf("%s: wake %s", p, p.Wake)
		}
	})
}

// Messages are for the operator. Another wording must not change a decision.
func TestDecide_IgnoresMessages(t *testing.T) {
	for _, r := range allRows() {
		base := r.build()
		want := Decide(base)
		for _, text := range []string{"a", "c", pgstate.RemoteCluster, "50% done"} {
			v := base
			l := &v.Local
			v.Job.Detail, v.Job.Step, l.DataDetail, l.DivergenceDetail = text, text, text, text
			l.Sessions.Error, l.Stall.Detail, l.Remote.Detail, l.Resigned.Why = text, text, text, text
			v.Results = slices.Clone(v.Results)
			for i := range v.Results {
				if v.Results[i].Err != "" {
					v.Results[i].Err = text
				}
			}
			if got := Decide(v); got.Rule != want.Rule || len(got.Actions) != len(want.Actions) {
				t.Errorf("%s, with the messages %q: got %s, want %s", r.name, text, got, want)
			}
		}
	}
}
