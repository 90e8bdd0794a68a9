package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

const restoreID = 7

func restoreOfB(phase RestorePhase) Restore {
	return Restore{ID: restoreID, Member: "b", Phase: phase, ArchiveTimeline: 4, ModRevision: 90}
}

// restoreRequestedView returns the View of the healthy standby b after an operator has requested its restore.
func restoreRequestedView() View {
	v := healthyStandby()
	v.Store.Cluster.Restore = restoreOfB(RestoreRequested)
	return v
}

// paused turns the View of b into that of a member that is paused at its recovery target.
func paused(v View) View {
	v.Store.Cluster.Restore = restoreOfB(RestoreReady)
	v.Local.Restore = LocalRestore{ID: restoreID, Reached: true, Paused: true}
	v.Local.Streaming, v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.LSN, v.Local.DataID = false, "", "", 40, "new"
	return v
}

func consent(v *View) {
	c := &v.Store.Cluster
	c.Restore = restoreOfB(RestoreReady)
	c.Restore.Accept, c.Restore.AcceptEpoch = true, c.LeaderEpoch.Epoch
}

func oldVoters(v *View) {
	v.Store.Cluster.Sync = SyncState{Leader: "a", Standbys: []string{"c"}, QuorumConfig: &QuorumConfig{
		Epoch: 1, LeaderData: "a1", Sets: []VoterSet{{Voters: []pgstate.Voter{{Name: "c", Data: "c1"}}, Wait: 1, Quorum: 1}},
	}}
}

// leadsRestored gives b the leader key that the acceptance of its restore has written.
func leadsRestored(v *View) {
	c := &v.Store.Cluster
	c.Restore.Phase, c.Restore.Floor = RestoreAccepted, 5
	c.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: leaseOf("b")}
	c.LeaderEpoch = LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 5, ModRevision: 95}
	v.LeaderLease = LeaderLease{Revision: 95, Lease: leaseOf("b"), Sent: testNow, TTL: testTTL}
	v.Store.Revision = storeRev
}

func inPlace(v *View) {
	v.Store.Cluster.Restore = Restore{ID: restoreID, Member: v.Self.Name, Phase: RestoreRequested, InPlace: true}
}

func restoreRows() []row { return append(restorePrepareRows(), restoreAcceptRows()...) }

func restorePrepareRows() []row {
	begin := []Action{RestoreToTarget{}}
	with := func(phase RestorePhase, change func(*Restore)) []Action {
		r := restoreOfB(phase)
		change(&r)
		return []Action{UpdateRestore{r}}
	}
	abandon := func(v *View) { v.Store.Cluster.Restore.Phase = RestoreAbandoned }
	return []row{
		{name: "streaming standby", rule: "restore.begin", view: restoreRequestedView(), want: begin},
		{
			name: "restore waits until the member has left the synchronous set", rule: "member.steady",
			view: restoreRequestedView(),
			with: func(v *View) { v.Store.Cluster.Sync = SyncState{Leader: "a", Standbys: []string{"b"}} },
		},
		{
			name: "in place", rule: "restore.step_down", view: healthyLeader(),
			with: func(v *View) { inPlace(v); v.Local.Walsenders = nil },
			want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "in place after a clean shutdown", rule: "restore.begin", view: vacant(), want: begin,
			with: func(v *View) {
				inPlace(v)
				v.Local.Server, v.Local.Signal, v.Local.CleanShutdown = ServerDown, false, pgstate.Yes
				v.Store.Cluster.LeaderEpoch.Holder = "b"
			},
		},
		{
			name: "no restore in place after a crash", rule: "vacant.start", view: vacant(), want: []Action{StartStandby{}},
			with: func(v *View) {
				inPlace(v)
				v.Local.Server, v.Local.Signal, v.Local.CleanShutdown = ServerDown, false, pgstate.No
				v.Store.Cluster.LeaderEpoch.Holder = "b"
			},
		},
		{
			name: "refused", rule: "restore.failed", view: restoreRequestedView(), problem: true,
			with: func(v *View) {
				v.Results = Results{{Kind: JobRestore, For: restoreID, Err: "no space", Class: ClassRefused, Failures: 1}}
			},
			want: with(RestoreFailed, func(r *Restore) { r.Error = "no space" }),
		},
		{
			name: "in place, shown again by a rolled-back etcd", rule: "restore.failed", view: healthyLeader(), problem: true,
			with: func(v *View) { inPlace(v); v.Store.Cluster.Restore.Phase = RestoreReady },
			want: []Action{UpdateRestore{Restore{
				ID: restoreID, Member: "a", InPlace: true, Phase: RestoreFailed,
				Error: "a became the leader before the restore began",
			}}},
		},
		{
			name: "server stopped", rule: "restore.continue", view: paused(downStandby()), want: begin,
			with: func(v *View) { v.Local.Restore.Paused = false },
		},
		{
			name: "target reached", rule: "restore.publish", view: paused(healthyStandby()),
			with: func(v *View) { v.Store.Cluster.Restore.Phase = RestoreRunning },
			want: with(RestoreReady, func(r *Restore) { r.LSN = 40 }),
		},
		{
			name: "reinitialization", rule: "restore.refuse_command", view: paused(healthyStandby()),
			with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 3}} },
			want: []Action{RefuseCommand{3, "this member is out of service for a restore; run pghactl restore abandon first"}},
		},
		{name: "does not follow the leader", rule: "restore.ready", view: paused(healthyStandby())},
		{name: "does not join the leader race", rule: "restore.ready", view: paused(vacant())},
		{
			name: "waits", rule: "restore.paused_cluster", view: paused(healthyStandby()),
			with: func(v *View) { consent(v); v.Policy.Pause = true },
		},
		{
			name: "resumed by a user", rule: "restore.fence", view: paused(healthyStandby()), problem: true,
			with: func(v *View) { v.Local.Role = pgstate.RolePrimary },
			want: []Action{Demote{Why: "the restore has not been accepted"}},
		},
		{
			name: "abandoned", rule: "job.restore_ended", view: paused(healthyStandby()),
			with: func(v *View) { abandon(v); v.Job = Job{Kind: JobRestore, For: restoreID} },
			want: []Action{CancelJob{Why: "restore ended"}},
		},
		{
			name: "abandoned", rule: "restore.end", view: paused(healthyStandby()), with: abandon,
			want: []Action{EndRestore{Stop: true}},
		},
		{name: "abandoned without a leader", rule: "restore.end", view: paused(vacant()), with: abandon, problem: true},
	}
}

func restoreAcceptRows() []row {
	accepted := restoreOfB(RestoreAccepted)
	accepted.Accept, accepted.AcceptEpoch, accepted.Floor = true, 1, 5
	return []row{
		{
			name: "offers its lease", rule: "restore.accept", view: paused(healthyStandby()), with: consent,
			want: []Action{OfferLease{For: leaderRev}},
		},
		{
			name: "an acceptance from an earlier epoch is void", rule: "restore.ready", view: paused(vacant()),
			with: func(v *View) { consent(v); v.Store.Cluster.LeaderEpoch.Epoch++ },
		},
		{name: "keeps leading until the restored member offers", rule: "leader.steady", view: healthyLeader(), with: consent},
		{
			name: "accepted before the member key shows the restore", rule: "restore.step_down", view: healthyLeader(),
			with: func(v *View) {
				consent(v)
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev}}
			},
			want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "accepted", rule: "restore.step_down", view: healthyLeader(),
			with: func(v *View) {
				consent(v)
				setMember(v, "b", func(m *Member) { m.State = StateRestored })
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev}}
			},
			want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "another member", rule: "restore.yield", view: vacant(),
			with: func(v *View) { consent(v); v.Store.Cluster.Restore.Member = "c" },
		},
		{
			name: "drops the voters and skips archived timelines", rule: "restore.accept", view: paused(vacant()),
			with: func(v *View) { consent(v); oldVoters(v) },
			want: []Action{AcquireLeader{
				LeaderEpoch: LeaderEpoch{
					Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 5, LSN: 40, Lease: leaseOf("b"),
					StatusRevision: statusRev,
				},
				Sync:    &SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: "new"}},
				Restore: &accepted,
			}},
		},
		{
			name: "restored member does not wait for standbys with discarded data", rule: "leader.promote",
			view: paused(healthyStandby()), want: []Action{Promote{}},
			with: func(v *View) { leadsRestored(v); v.Policy.Sync.Mode = SyncQuorum },
		},
		{
			name: "on the new timeline", rule: "restore.promoted", view: paused(healthyStandby()), want: []Action{EndRestore{}},
			with: func(v *View) { leadsRestored(v); v.Local.Role, v.Local.Timeline = pgstate.RolePrimary, 5 },
		},
		{
			name: "upgrade requested during the promotion", rule: "restore.promoted", want: []Action{EndRestore{}},
			view: inPhase(paused(healthyStandby()), UpgradeRequested),
			with: func(v *View) {
				leadsRestored(v)
				v.Local.Role, v.Local.Timeline, v.Store.Cluster.Upgrade.Member = pgstate.RolePrimary, 5, v.Self.Name
			},
		},
		{
			name: "timeline discarded by a restore", rule: "race.not_eligible", view: vacant(), problem: true,
			with:     func(v *View) { v.Store.Cluster.Restore = Restore{Floor: 5} },
			contains: "may have discarded commits", wake: time.Second,
		},
	}
}

func TestGuard_RejectsUnsafeRestores(t *testing.T) {
	accepting := paused(vacant())
	consent(&accepting)
	oldVoters(&accepting)
	sound := Decide(accepting).Actions[0].(AcquireLeader)
	altered := func(change func(*AcquireLeader)) Action {
		a := sound
		change(&a)
		return a
	}
	withVoters := *sound.Sync.QuorumConfig
	withVoters.Sets = accepting.Store.Cluster.Sync.QuorumConfig.Sets
	unaccepted := paused(healthyStandby())
	leadsRestored(&unaccepted)
	unaccepted.Store.Cluster.Restore.Phase = RestoreReady
	discarded := vacant()
	discarded.Store.Cluster.Restore.Floor = 5
	leaderless := vacant()
	leaderless.Store.Cluster.Restore = restoreOfB(RestoreRequested)
	for _, c := range []struct {
		name   string
		view   View
		action Action
		want   string
	}{
		{"old voters survive", accepting, altered(func(a *AcquireLeader) {
			a.Sync = &SyncState{Leader: "b", QuorumConfig: &withVoters}
		}), "voters with the discarded history"},
		{"sync key unchanged", accepting, altered(func(a *AcquireLeader) { a.Sync = nil }), "voters with the discarded history"},
		{"timeline reused", accepting, altered(func(a *AcquireLeader) { a.LeaderEpoch.NextTimeline = 2 }), "not above"},
		{"no consent", paused(vacant()), sound, "no operator has accepted"},
		{"plain election", paused(vacant()), AcquireLeader{}, "belongs to a restore"},
		{"vote", paused(vacant()), CastVote{}, "belongs to a restore"},
		{"stream", paused(healthyStandby()), Follow{Upstream: "a"}, "belongs to a restore"},
		{"promotion", unaccepted, Promote{}, "belongs to a restore"},
		{"record removed without a leader", paused(vacant()), EndRestore{Stop: true}, "no other member"},
		{"discarded timeline", discarded, AcquireLeader{}, "discarded by a restore"},
		{"not requested", healthyStandby(), RestoreToTarget{}, "no restore of this member"},
		{"standby without a leader", leaderless, RestoreToTarget{}, "no other member"},
	} {
		if got := Violation(c.view, Plan{Actions: []Action{c.action}}); !strings.Contains(got, c.want) {
			t.Errorf("%s: got violation %q, want it to contain %q", c.name, got, c.want)
		}
	}
}
