package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// TestGuard_RejectsViolations mutates a plan or a View for each invariant. As a control, each case first checks that
// the plan passes on the unmodified View.
func TestGuard_RejectsViolations(t *testing.T) {
	promotable := func() View {
		v := healthyLeader()
		toBePromoted(&v)
		return v
	}
	downLeader := func() View { v := healthyLeader(); v.Local.Server = ServerDown; return v }
	diverged := func() View {
		v := downStandby()
		v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev
		return v
	}
	stray := func() View { v := healthyStandby(); v.Store.Cluster.Leader.Lease = 0; return v }
	emptied := func() View {
		v := downStandby()
		v.Local = Local{Data: DataEmpty, Server: ServerDown}
		return v
	}
	leaderless := func() View { v := emptied(); v.Store.Cluster.Leader = Leader{}; return v }
	handedOverKey := func() View {
		v := healthyStandby()
		v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: leaseOf("b")}
		return v
	}
	otherLeader := func(v *View) {
		v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: 95, Lease: leaseOf("c")}
	}
	slotted := func() View {
		v := healthyLeader()
		setMember(&v, "c", func(m *Member) { m.Tags.NoStream = true })
		v.Local.Slots, v.Local.SlotsCreated = append(v.Local.Slots, physical("backup")), []string{"backup"}
		return v
	}
	drop := SetSlots{pgstate.SlotChanges{Drop: []string{"backup", "c"}}}
	rewind, clone := Rewind{Source: "a", ConnURL: urlOf("a")}, cloneOf("a")
	for _, tc := range []struct {
		name   string
		view   func() View
		action Action
		mutate func(*View)
		want   string
	}{
		{"promotion without a leader lease", promotable, Promote{}, func(v *View) { v.LeaderLease = LeaderLease{} }, "no leader lease"},
		{"promotion while another holds the key", promotable, Promote{}, otherLeader, "another member holds"},
		{"promotion within the margin", promotable, Promote{}, func(v *View) { v.Now = v.LeaderLease.DemoteAt(testMargin) }, "safety margin"},
		{"promotion with a zero margin", promotable, Promote{}, func(v *View) {
			v.Policy.Margin = 0
			v.Now = v.LeaderLease.Sent + v.LeaderLease.TTL - time.Second
		}, "safety margin"},
		{"promotion without a fencer", promotable, Promote{}, func(v *View) { v.Fencer.Alive = false }, "fencer"},
		{"promotion to an unreserved timeline", promotable, Promote{}, func(v *View) { v.Local.Timeline = 2 }, "not reserved"},
		{"promotion in a standby cluster", promotable, Promote{}, standbyCluster, "standby cluster"},
		{"standby cluster from a former primary's data", emptyStore, WriteInitialize{}, standbyCluster, "not been compared"},
		{"start of a primary in a standby cluster", downLeader, StartPrimary{}, standbyCluster, "standby cluster"},
		{"restart of a primary in a standby cluster", healthyLeader, RestartServer{}, standbyCluster, "standby cluster"},
		{"step-down without a remote cluster", func() View { v := healthyLeader(); standbyCluster(&v); return v }, StepDown{To: remoteSource}, func(v *View) {
			v.Policy.StandbyCluster = false
		}, "not the configured remote cluster"},
		{"start of a former primary's data as a standby", returningCompared, StartStandby{}, func(v *View) { v.Local.Remote.Diverged = true }, "former primary"},
		{"removal of standby_cluster by a standby", steppingDown, StayPrimary{}, func(v *View) { v.Local.Signal = true }, "remove standby_cluster"},
		{
			"rewind of a standby leader that has not diverged", func() View { v := standbyLeader(); divergeFromRemote(&v, DivergenceRewind); return v },
			Rewind{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL},
			func(v *View) { v.Local.Divergence = DivergenceNone }, "not known to have diverged",
		},
		{
			"clone of the remote cluster over the only usable data", func() View { v := standbyLeader(); divergeFromRemote(&v, DivergenceClone); return v },
			Clone{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL},
			othersCreate, "no other member",
		},
		{
			"rewind of a primary to the remote cluster", func() View { v := standbyLeader(); divergeFromRemote(&v, DivergenceRewind); return v },
			Rewind{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL},
			func(v *View) { v.Local.Role = pgstate.RolePrimary }, "not a running standby",
		},
		{
			"rewind of the leader of an independent cluster", func() View { v := standbyLeader(); divergeFromRemote(&v, DivergenceRewind); return v },
			Rewind{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL},
			func(v *View) { v.Policy.StandbyCluster = false }, "this member holds the leader key",
		},
		{"an empty cluster instead of a standby cluster", emptyStore, Bootstrap{}, standbyCluster, "does not match"},
		{"dropping the leader lease of a standby that is being promoted", standbyLeader, ForgetLeader{}, func(v *View) { v.Fencer.Promoted = true }, "not proven down"},
		{"promotion with a different system identifier", promotable, Promote{}, func(v *View) { v.Local.SystemID = "7999" }, "system identifier"},
		{"start of a primary without a leader lease", downLeader, StartPrimary{}, func(v *View) { v.LeaderLease = LeaderLease{} }, "no leader lease"},
		{"start of a primary within the margin", downLeader, StartPrimary{}, func(v *View) { v.LeaderLease.Sent = 0 }, "safety margin"},
		{"restart of a primary without a leader lease", healthyLeader, RestartServer{}, func(v *View) { v.LeaderLease = LeaderLease{} }, "no leader lease"},
		{"handover without a leader lease", healthyLeader, HandOver{Candidate: "b"}, func(v *View) { v.LeaderLease = LeaderLease{} }, "no leader lease"},
		{"handover to itself", healthyLeader, HandOver{Candidate: "b"}, func(v *View) { v.Self.Name = "b" }, "is this member"},
		{"failsafe set change while the leader lease relies on promises", healthyLeader, WriteFailsafe{}, func(v *View) { v.LeaderLease.Promised = v.LeaderLease.Sent + 1 }, "promises"},
		{"failsafe set change while the fencer may apply a promised deadline", healthyLeader, WriteFailsafe{}, func(v *View) { v.Failsafe.FencerUnconfirmed = true }, "promises"},
		{"failsafe set change while promises are being requested", healthyLeader, WriteFailsafe{}, func(v *View) { v.Failsafe.InFlight = true }, "promises"},
		{"stop of an unresponsive leader without a request", func() View { return hung("") }, StopServer{Fast: true, ReleaseAfter: true}, func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{}
		}, "no other candidate"},
		{"stop of a synchronous leader for a candidate that the voters do not verify", func() View { return hungSync("a") }, StopServer{Fast: true, ReleaseAfter: true}, func(v *View) {
			v.Store.Cluster.Failover.Leader = ""
		}, "may lack acknowledged commits"},
		{"release of the key under a running server", downLeader, ReleaseLeader{}, func(v *View) { v.Local.Server = ServerRunning }, "not proven down"},
		{"release of the key under a dying server (hazard 7)", downLeader, ReleaseLeader{}, func(v *View) { v.Local.Server = ServerDying }, "not proven down"},
		{"release of the key under an unknown server", downLeader, ReleaseLeader{}, func(v *View) { v.Local.Server = ServerUnknown }, "not proven down"},
		{"restart of an unresponsive leader before the stall timeout", stalledLeader, StopServer{Stalled: true}, func(v *View) {
			v.Local.Server, v.Policy.StallTimeout = ServerUnresponsive, time.Hour
		}, "no other candidate"},
		{"resigning without a stall", stalledLeader, Resign{}, func(v *View) { v.Local.Stall = Stall{} }, "not a stalled primary"},
		{"dropping the leader lease under a running server", downLeader, ForgetLeader{}, func(v *View) { v.Local.Server = ServerRunning }, "not proven down"},
		{"acquiring an existing key", vacant, AcquireLeader{}, otherLeader, "still exists"},
		{"acquiring a deleted key with a live lease (hazard 5)", vacant, AcquireLeader{}, func(v *View) { v.Store.Vacancy.LeaseExpired = pgstate.No }, "may not have expired"},
		{"acquiring a key whose lease is unknown", vacant, AcquireLeader{}, func(v *View) { v.Store.Vacancy.Lease = 0 }, "may not have expired"},
		{"acquiring a key with a stale release record", vacant, AcquireLeader{}, func(v *View) {
			v.Store.Vacancy.LeaseExpired = pgstate.No
			v.Store.Cluster.Release = Release{LeaderRevision: leaderRev - 20, ModRevision: leaderRev - 10}
		}, "may not have expired"},
		{"acquiring a key in a replaced store", vacant, AcquireLeader{}, func(v *View) { v.Store.Vacancy.Replaced = true }, "the consensus store was replaced"},
		{"acquiring a key that the fencer was armed for, in a replaced store", pausedAway, AcquireLeader{}, func(v *View) { v.Store.Vacancy.Replaced = true }, "the consensus store was replaced"},
		{"acquiring the key of a later leader epoch than the fencer was armed for", pausedAway, AcquireLeader{}, func(v *View) { v.Fencer.Revision-- }, "may not have expired"},
		{"acquiring a key for a standby because the fencer was armed", pausedAway, AcquireLeader{}, func(v *View) { v.Local.Role = pgstate.RoleStandby }, "may not have expired"},
		{"adopting a key with this member's name on another lease (hazard 8)", handedOverKey, AdoptHandOver{Revision: 95}, func(v *View) {
			v.Store.Cluster.Leader.Lease = 99
		}, "this agent's lease"},
		{"adopting a key without a lease", handedOverKey, AdoptHandOver{Revision: 95}, func(v *View) { v.Lease, v.Store.Cluster.Leader.Lease = 0, 0 }, "this agent's lease"},
		{"adopting a key that has since been rewritten", handedOverKey, AdoptHandOver{Revision: 95}, func(v *View) {
			v.Store.Cluster.Leader.ModRevision = 96
		}, "this agent's lease"},
		{"rewind by the holder of the key", diverged, rewind, func(v *View) { v.LeaderLease = LeaderLease{Revision: 1} }, "this member holds the leader key"},
		{"rewind without a leader", diverged, rewind, func(v *View) { v.Store.Cluster.Leader = Leader{} }, "no other member"},
		{"rewind while the key contains this member's name", diverged, rewind, func(v *View) { v.Store.Cluster.Leader.Name = "b" }, "no other member"},
		{"rewind under a leader that is not a member", diverged, rewind, func(v *View) { v.Store.Cluster.Leader.Name = "x" }, "no other member"},
		{"rewind under a leader that is not running", diverged, rewind, func(v *View) {
			setMember(v, "a", func(m *Member) { m.State = StateStarting })
		}, "leader is not running"},
		{"rewind against itself", diverged, Rewind{Source: "a"}, func(v *View) { v.Self.Name = "a"; v.Store.Cluster.Leader.Name = "c" }, "source is not another member"},
		{"rewind of a running primary", diverged, rewind, func(v *View) { v.Local.Server, v.Local.Role = ServerRunning, pgstate.RolePrimary }, "running primary"},
		{"rewind of a server of unknown role", diverged, rewind, func(v *View) { v.Local.Server, v.Local.Signal = ServerUnresponsive, false }, "role is unknown"},
		{"rewind of an unknown directory", diverged, rewind, func(v *View) { v.Local.Data = DataUnknown }, "is unknown"},
		{"rewind of a directory that has not diverged", diverged, rewind, func(v *View) { v.Local.Divergence = DivergenceNone }, "not known to have diverged"},
		{"rewind without a comparison", diverged, rewind, func(v *View) { v.Local.Divergence = DivergenceUnknown }, "not known to have diverged"},
		{"clone over a directory that is not known to be unusable", diverged, clone, func(v *View) { v.Local.Divergence = DivergenceUnknown }, "not known to be unusable"},
		{"clone over a directory whose start failed because of a port", diverged, clone, func(v *View) {
			v.Local.Divergence = DivergenceUnknown
			v.Results = []JobResult{failed(JobStart, ClassEnv, 9, 0)}
		}, "not known to be unusable"},
		{"clone that treats a complete directory as unfinished", emptied, Clone{Source: "a", Partial: true}, func(v *View) { v.Local.Data = DataCluster }, "unfinished clone"},
		{"clone over a directory of another system", diverged, clone, func(v *View) { v.Local.SystemID = "7999" }, "different system identifier"},
		{"clone from another system", diverged, clone, func(v *View) { v.Local.Divergence = DivergenceOtherSystem }, "different system identifier"},
		{"drop of the slot of a downstream member", slotted, drop, func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoStream = false }) }, "streams from this server"},
		{"drop of an unmanaged slot", slotted, drop, func(v *View) { v.Local.SlotsCreated = nil }, "unmanaged"},
		{"drop of a slot that is in use", slotted, drop, func(v *View) { v.Local.Slots[1].Active = true }, "in use"},
		{"drop of an unobserved slot", slotted, drop, func(v *View) { v.Local.Slots = v.Local.Slots[:2] }, "not been observed"},
		{"drop of a slot while paused", slotted, drop, func(v *View) { v.Policy.Pause = true }, "pause"},
		{"deletion of a leader key on a lease", stray, DeleteUnleasedKey{Revision: leaderRev}, func(v *View) { v.Store.Cluster.Leader.Lease = leaseOf("a") }, "may hold"},
		{"clone over foreign files", emptied, clone, func(v *View) { v.Local.Data = DataForeign }, "is unknown"},
		{"clone over an unreadable directory", emptied, clone, func(v *View) { v.Local.Data = DataUnreadable }, "is unknown"},
		{"clone by the holder of the key", emptied, clone, func(v *View) { v.LeaderLease = LeaderLease{Revision: 1} }, "this member holds the leader key"},
		{"clone from a replica on another timeline than the leader", emptied, cloneOf("c"), func(v *View) { setMember(v, "c", func(m *Member) { m.Timeline = 2 }) }, "does not follow"},
		{"clone from a stopped replica", emptied, cloneOf("c"), func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateStopped }) }, "does not follow"},
		{"clone from a non-member", emptied, cloneOf("c"), func(v *View) { v.Store.Cluster.Members = v.Store.Cluster.Members[:2] }, "does not follow"},
		{"backup restore over existing data", leaderless, Clone{}, func(v *View) { v.Local.Data = DataCluster }, "directory is in use"},
		{"backup restore while there is a leader", leaderless, Clone{}, otherLeader, "there is a leader"},
		{"bootstrap of a cluster that exists", emptyStore, Bootstrap{}, func(v *View) { v.Store.Cluster.Initialize.State = BootstrapDone }, "exists"},
		{"bootstrap under a leader", emptyStore, ClaimBootstrap{}, otherLeader, "exists"},
		{"bootstrap over existing data", emptyStore, ClaimBootstrap{}, func(v *View) { v.Local.Data = DataCluster }, "not empty"},
		{"bootstrap into an unknown directory", emptyStore, Bootstrap{}, func(v *View) { v.Local.Data = DataUnknown }, "not empty"},
		{"a job while another runs", downLeader, StartPrimary{}, func(v *View) { v.Job = Job{Kind: JobStop} }, "another is running"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v, p := tc.view(), Plan{Rule: "some.rule", Actions: []Action{tc.action}}
			if _, partial := tc.action.(Clone); !partial || !tc.action.(Clone).Partial {
				if why := Violation(v, p); why != "" {
					t.Fatalf("the control is refused: %s", why)
				}
			}
			tc.mutate(&v)
			why := Violation(v, p)
			if !strings.Contains(why, tc.want) {
				t.Fatalf("got %q, want a refusal that contains %q", why, tc.want)
			}
			got := guarded(&v, p)
			if got.Rule != ruleRefused || len(got.Actions) != 0 || !got.Problem ||
				!strings.Contains(got.Reason, "some.rule") || !strings.Contains(got.Reason, why) {
				t.Errorf("the refused plan became %s", got)
			}
		})
	}
}

func TestGuard_RejectsTwoJobs(t *testing.T) {
	v := healthyLeader()
	v.Local.Server = ServerDown
	if why := Violation(v,
		Plan{Actions: []Action{StartPrimary{}, StartPrimary{}}}); why != "refusing to start more than one job" {
		t.Errorf("got %q", why)
	}
}

func TestGuard_ChecksEveryAction(t *testing.T) {
	v := healthyStandby()
	if why := Violation(v, Plan{Actions: []Action{ApplyConfig{}, ProbePeers{}, Promote{}}}); why == "" {
		t.Error("a promotion after two harmless actions was not detected")
	}
}

func TestGuard_AllowsHolderToRecreateKey(t *testing.T) {
	v := healthyLeader()
	v.Store.Cluster.Leader = Leader{}
	p := Plan{Actions: []Action{AcquireLeader{}}}
	if why := Violation(v, p); why != "" {
		t.Errorf("refused: %s", why)
	}
	v.Now = v.LeaderLease.DemoteAt(testMargin)
	if why := Violation(v, p); why == "" {
		t.Error("not refused at the margin")
	}
}

func TestGuard_AllowsDroppingLeaseWhilePaused(t *testing.T) {
	v := healthyLeader()
	v.Policy.Pause = true
	if why := Violation(v, Plan{Actions: []Action{ForgetLeader{}}}); why != "" {
		t.Errorf("refused: %s", why)
	}
}
