package election

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func ownerRows() []row {
	return []row{
		{
			name: "a leader waits for the first observation of its server", view: healthyLeader(),
			rule: "leader.unobserved",
			with: func(v *View) { v.Local = Local{} }, wake: time.Second,
		},
		{
			name: "the directory is missing under the running server", view: healthyLeader(),
			rule: "leader.data_missing", problem: true,
			with: func(v *View) { v.Local.Data = DataEmpty }, want: []Action{Demote{Why: "data directory missing"}},
		},
		{
			name: "the directory is missing and the server is down", view: healthyLeader(), rule: "leader.data_missing",
			problem: true,
			with:    func(v *View) { v.Local.Data, v.Local.Server = DataEmpty, ServerDown },
			want:    []Action{ReleaseLeader{Why: "data directory missing"}},
		},
		{
			name: "the fencer is unresponsive", view: healthyLeader(), rule: "leader.fencer_lost", problem: true,
			with: func(v *View) { v.Fencer = Fencer{} },
		},
		{
			name: "the postmaster has exited and other processes may remain", view: healthyLeader(),
			rule: "leader.wait_backends",
			with: func(v *View) { v.Local.Server = ServerDying },
		},
		{
			name: "the postmaster is unresponsive", view: healthyLeader(), rule: "leader.unresponsive", problem: true,
			with: func(v *View) { v.Local.Server = ServerUnresponsive },
		},
		{
			name: "an operator's restart", view: healthyLeader(), rule: "leader.restart_command",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} },
			want: []Action{RestartServer{Command: 7}},
		},
		{
			name: "the winner of the race is promoted", view: healthyLeader(), rule: "leader.promote",
			with: toBePromoted, want: []Action{Promote{}},
		},
		{
			name: "a server is not promoted twice in one leader epoch (hazard 10)", view: healthyLeader(),
			rule: "leader.reserve", problem: true,
			with: func(v *View) { toBePromoted(v); v.Local.Timeline = v.Store.Cluster.LeaderEpoch.NextTimeline },
			want: []Action{StopServer{ReleaseAfter: true}},
		},
		{
			name: "a promotion that failed for another key is tried again", view: healthyLeader(), rule: "leader.promote",
			with: func(v *View) {
				toBePromoted(v)
				r := failed(JobPromote, ClassOther, startAttempts, time.Minute)
				r.For = leaderRev - 20
				v.Results = []JobResult{r}
			},
			want: []Action{Promote{}},
		},
		{
			name: "repeated promotion failures release the key", view: healthyLeader(), rule: "leader.promote",
			problem: true,
			with: func(v *View) {
				toBePromoted(v)
				r := failed(JobPromote, ClassOther, startAttempts, time.Second)
				r.For = leaderRev
				v.Results = []JobResult{r}
			},
			want: []Action{StopServer{ReleaseAfter: true}},
		},
		{
			name: "a refusal by pre_promote releases the key immediately", view: healthyLeader(),
			rule: "leader.promote", problem: true,
			with: func(v *View) {
				toBePromoted(v)
				r := failed(JobPromote, ClassRefused, 1, time.Second)
				r.For = leaderRev
				v.Results = []JobResult{r}
			},
			want: []Action{StopServer{ReleaseAfter: true}},
		},
		{name: "a healthy leader", view: healthyLeader(), rule: "leader.steady"},
		{
			name: "a leader with a recent proof and a stale snapshot", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { v.Store.FreshAt = 0 },
		},
	}
}

func startRows() []row {
	down := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local.Server = ServerDown
			if f != nil {
				f(v)
			}
		}
	}
	starting := func(v *View) { v.Local.Server, v.Local.Since = ServerStarting, testNow-301*time.Second }
	return []row{
		{name: "a crashed primary is started in place", view: healthyLeader(), rule: "leader.restart_in_place", with: down(nil), want: []Action{StartPrimary{}}},
		{
			name: "H-072 a crashed primary with primary_start_timeout 0 releases the key", view: healthyLeader(),
			rule: "leader.crash_release_at_once",
			with: down(func(v *View) { v.Policy.PrimaryStartTimeout = 0 }),
			want: []Action{ReleaseLeader{Why: "server down"}}, problem: true,
		},
		{
			name: "H-072 primary_start_timeout 0 without another eligible member", view: healthyLeader(),
			rule: "leader.restart_in_place",
			with: down(func(v *View) {
				v.Policy.PrimaryStartTimeout = 0
				setMember(v, "b", func(m *Member) { m.State = StateStarting })
				setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
			}),
			want: []Action{StartPrimary{}},
		},
		{
			name: "a start that was canceled three times is retried", view: healthyLeader(),
			rule: "leader.restart_in_place",
			with: down(func(v *View) { v.Results = []JobResult{failed(JobStart, ClassCanceled, 3, time.Second)} }),
			want: []Action{StartPrimary{}},
		},
		{
			name: "a standby that won the key and stopped is started as a standby", view: healthyLeader(),
			rule: "leader.start_as_standby",
			with: down(toBePromoted), want: []Action{StartStandby{}},
		},
		{
			name: "a stopped server is not started for a second promotion", view: healthyLeader(),
			rule: "leader.reserve", problem: true,
			with: down(func(v *View) { toBePromoted(v); v.Local.Timeline = v.Store.Cluster.LeaderEpoch.NextTimeline }),
			want: []Action{ReleaseLeader{Why: "timeline 2, reserved for this leader, is already in use; a new election must reserve another"}},
		},
		{
			name: "a server that fails to start releases the key", view: healthyLeader(), rule: "leader.start_failed",
			problem: true,
			with:    down(func(v *View) { v.Results = []JobResult{failed(JobStart, ClassEnv, 3, time.Second)} }),
			want:    []Action{ReleaseLeader{Why: "server failed to start"}},
		},
		{
			name: "a slow recovery is stopped if another member is eligible", view: healthyLeader(),
			rule: "leader.start_timeout", problem: true,
			with: starting, want: []Action{StopServer{ReleaseAfter: true}},
		},
		{
			name: "a slow recovery continues if no other member is eligible", view: healthyLeader(),
			rule: "leader.starting",
			with: func(v *View) {
				starting(v)
				setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
				setMember(v, "c", func(m *Member) { m.State = StateStopped })
			},
		},
		{
			name: "a recovery within primary_start_timeout continues", view: healthyLeader(), rule: "leader.starting",
			with: func(v *View) { v.Local.Server, v.Local.Since = ServerStarting, testNow-299*time.Second },
		},
	}
}

func offer(v *View, name string) {
	v.Store.Cluster.Offers = []Offer{{Name: name, Lease: leaseOf(name), For: v.LeaderLease.Revision, ModRevision: 92}}
}

func refused(why string) []Action { return []Action{ClearFailover{Revision: 90, Why: why}} }

func switchoverRows() []row {
	at := func(d time.Duration) func(*View) {
		return func(v *View) { v.Store.Cluster.Failover.ScheduledAt = testWall.Add(d) }
	}
	rows := []row{
		{
			name: "the local server is observed again first", view: requestSwitchover("b"), rule: "switchover.observe",
			with: func(v *View) { v.Store.FailoverAt = testNow; v.Local.At = testNow - time.Millisecond },
			wake: 50 * time.Millisecond,
		},
		{
			name: "waits for a candidate that has not had time to connect", view: requestSwitchover("b"),
			rule: "switchover.observe", wake: 50 * time.Millisecond,
			with: func(v *View) { v.Local.Since, v.Local.Walsenders = testNow-time.Second, nil },
		},
		{
			name: "scheduled for later", view: requestSwitchover("b"), rule: "switchover.scheduled",
			with: at(time.Hour), wake: time.Hour,
		},
		{
			name: "without a candidate the most advanced standby is named", view: requestSwitchover(""),
			rule: "switchover.choose_candidate",
			with: func(v *View) { v.Local.Walsenders[0].LSN = 90 },
			want: []Action{SetCandidate{Candidate: "c", Revision: 90}},
		},
		{
			name: "without a candidate the higher priority is named among equals", view: requestSwitchover(""),
			rule: "switchover.choose_candidate",
			with: func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.FailoverPriority = 2 }) },
			want: []Action{SetCandidate{Candidate: "c", Revision: 90}},
		},
		{
			name: "without a candidate the first by name is named among equals", view: requestSwitchover(""),
			rule: "switchover.choose_candidate",
			with: func(v *View) { c := v.Store.Cluster.Members; c[1], c[2] = c[2], c[1] },
			want: []Action{SetCandidate{Candidate: "b", Revision: 90}},
		},
		{
			name: "the candidate has offered its lease", view: requestSwitchover("b"), rule: "switchover.hand_over",
			with: func(v *View) { offer(v, "b") }, want: []Action{HandOver{Candidate: "b", OfferRevision: 92}},
		},
		{
			name: "a Patroni candidate receives the key by a release", view: requestSwitchover("b"),
			rule: "switchover.hand_over",
			with: func(v *View) { setMember(v, "b", func(m *Member) { m.PghaVersion = "" }) },
			want: []Action{HandOver{Candidate: "b"}},
		},
		{
			name: "a Patroni candidate does not use the offer of an earlier pgha agent", view: requestSwitchover("b"),
			rule: "switchover.hand_over",
			with: func(v *View) {
				offer(v, "b")
				setMember(v, "b", func(m *Member) { m.PghaVersion, m.Lease = "", 98 })
			}, want: []Action{HandOver{Candidate: "b"}},
		},
		{
			name: "a manual failover names no leader", view: requestSwitchover("b"), rule: "switchover.hand_over",
			with: func(v *View) { v.Store.Cluster.Failover.Leader = ""; offer(v, "b") },
			want: []Action{HandOver{Candidate: "b", OfferRevision: 92}},
		},
		{
			name: "the candidate has not reported its copy of a logical slot", view: keepingSlots(requestSwitchover("b")),
			rule: "switchover.wait_slots",
			with: func(v *View) { offer(v, "b"); v.Store.FailoverAt, v.Local.At = v.Now, v.Now },
		},
		{name: "the candidate has not offered yet", view: requestSwitchover("b"), rule: "switchover.wait_offer"},
		{
			name: "an offer for an older key does not count (hazard 16)", view: requestSwitchover("b"),
			rule: "switchover.wait_offer",
			with: func(v *View) { offer(v, "b"); v.Store.Cluster.Offers[0].For = leaderRev - 1 },
		},
		{
			name: "an offer for a lease other than the member key's does not count (hazard 16)",
			view: requestSwitchover("b"), rule: "switchover.wait_offer",
			with: func(v *View) { offer(v, "b"); v.Store.Cluster.Offers[0].Lease = 99 },
		},
		{
			name: "the offer timeout of a scheduled switchover starts when it is due", view: requestSwitchover("b"),
			rule: "switchover.wait_offer",
			with: func(v *View) { at(-switchoverTimeout / 2)(v); v.Store.FailoverAt = testNow - time.Hour },
		},
	}
	for _, r := range []struct {
		name, candidate, why string
		with                 func(*View)
	}{
		{"the request names another leader", "b", "the leader is a, not c", func(v *View) { v.Store.Cluster.Failover.Leader = "c" }},
		{"the candidate is already the leader", "a", "a is already the leader", nil},
		{"no scheduled switchover while paused", "b", "scheduled switchovers are not performed while the cluster is paused", func(v *View) { at(time.Hour)(v); v.Policy.Pause = true }},
		{"a paused cluster needs a named candidate", "", "a candidate must be specified while the cluster is paused", func(v *View) { v.Policy.Pause = true }},
		{"the scheduled time has passed", "b", "it was scheduled for 2026-01-02T03:03:05Z, which is too far in the past", at(-time.Minute)},
		{"no standby is streaming", "", "no eligible standby is streaming from the leader", func(v *View) { v.Local.Walsenders = nil }},
		{"there is no such member", "x", "member x does not exist", nil},
		{"the candidate is tagged nofailover", "b", "b is tagged nofailover", func(v *View) { setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true }) }},
		{"the candidate has no address", "b", "b has no API address", func(v *View) { setMember(v, "b", func(m *Member) { m.APIURL = "" }) }},
		{"the candidate is not running", "b", "b is not running (stopped)", func(v *View) { setMember(v, "b", func(m *Member) { m.State = StateStopped }) }},
		{"the candidate is still catching up", "b", "b is not streaming from the leader", func(v *View) { v.Local.Walsenders[0].State = "catchup" }},
		{"the candidate of a manual failover is too far behind", "b", "b is 60 bytes behind, which exceeds maximum_lag_on_failover (50)", func(v *View) {
			v.Store.Cluster.Failover.Leader, v.Policy.MaximumLag, v.Local.Walsenders[0].LSN = "", 50, 40
		}},
		{"the handover failed for this request", "b", "the handover failed: it broke", func(v *View) {
			r := failed(JobHandOver, ClassPeer, 1, time.Second)
			r.For = 90
			v.Results = []JobResult{r}
		}},
		{"the candidate never offered its lease", "b", "b did not offer to take over within 10s", func(v *View) { v.Store.FailoverAt = testNow - 11*time.Second }},
	} {
		rows = append(rows, row{
			name: r.name, view: requestSwitchover(r.candidate), with: r.with, rule: "switchover.refused",
			want: refused(r.why), contains: r.why, problem: true,
		})
	}
	return rows
}

func reconcileRows() []row {
	leads := func(id RuleID, name string, with func(*View), want ...Action) row {
		return row{name: name, view: healthyLeader(), rule: "leader.steady", with: with, also: []RuleID{id}, want: want}
	}
	return []row{
		leads("reconcile.config", "a new configuration is applied", func(v *View) { v.Local.ConfigRev = 7 },
			ApplyConfig{}),
		{
			name: "a standby applies a new configuration as well", view: healthyStandby(), rule: "member.steady",
			also: []RuleID{"reconcile.config"},
			with: func(v *View) { v.Local.ConfigRev = 7 }, want: []Action{ApplyConfig{}},
		},
		leads("reconcile.initialize", "a lost initialize key is repaired",
			func(v *View) { v.Store.Cluster.Initialize = Initialize{State: BootstrapNever} }, WriteInitialize{}),
		leads("reconcile.restore_config", "a lost configuration is written back",
			func(v *View) { v.Store.Cluster.ConfigRev = 0 }, RestoreConfig{}),
		leads("reconcile.slots", "a missing slot is created", func(v *View) { v.Local.Slots = v.Local.Slots[:1] },
			makeSlots("c")),
		leads("reconcile.slots", "a cascaded member needs no slot on the leader", func(v *View) {
			setMember(v, "c", func(m *Member) { m.Tags.ReplicateFrom = "b" })
		}, SetSlots{pgstate.SlotChanges{Drop: []string{"c"}}}),
		leads("reconcile.slots", "a member tagged nostream needs no slot", func(v *View) {
			setMember(v, "c", func(m *Member) { m.Tags.NoStream = true })
		}, SetSlots{pgstate.SlotChanges{Drop: []string{"c"}}}),
		{
			name: "a member whose upstream is absent gets a slot on the leader (row H-096)", view: healthyLeader(),
			rule: "leader.steady",
			with: func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.ReplicateFrom = "x" }) },
		},
		{
			name: "members in another order need the same slots", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { slices.Reverse(v.Store.Cluster.Members) },
		},
		{
			name: "slots that could not be read are left untouched", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { v.Local.Slots, v.Local.SlotsKnown = nil, false },
		},
		leads("reconcile.logical_slots", "a configured logical slot is created",
			func(v *View) { v.Policy.Slots.Permanent = []pgstate.WantedSlot{cdc} }, AddLogicalSlots{[]pgstate.WantedSlot{{
				Name: "cdc", Database: "app", Plugin: "pgoutput", Permanent: true, Failover: true,
			}}}),
		{
			name: "a logical slot that the last leader had is not recreated", view: healthyLeader(),
			rule: "leader.steady",
			with: func(v *View) {
				v.Policy.Slots.Permanent, v.Local.SlotsMissed = []pgstate.WantedSlot{cdc}, []string{"cdc"}
			},
		},
		{
			name: "a standby retains WAL for the other members", view: healthyStandby(), rule: "member.steady",
			also: []RuleID{"reconcile.slots"},
			with: func(v *View) { v.Local.SlotsKnown, v.Policy.Slots.KeepFor = true, time.Minute },
			want: []Action{SetSlots{pgstate.SlotChanges{Create: []pgstate.WantedSlot{{Name: "a", Reached: 100}, {Name: "c", Reached: 100}}}}},
		},
		{
			name: "slots are advanced once per loop_wait", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) {
				v.Local.SlotsKnown, v.Policy.Slots.KeepFor, v.Local.Slots = true, time.Minute, []pgstate.Slot{physical("a"), physical("c")}
				v.Local.SlotsAdvancedAt = testNow - time.Second
			},
		},
		leads("reconcile.status", "a position that moved is published", func(v *View) { v.Local.LSN = 200 },
			WriteStatus{Optime: 200}),
		{
			name: "a position is published at most once per loop_wait", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) { v.Local.LSN = 200; v.Store.StatusAt = testNow - 2*time.Second },
		},
		leads("reconcile.history", "the history of a new timeline is published", func(v *View) { v.Local.Timeline = 2 },
			WriteHistory{}),
		leads("reconcile.history", "a history left over on timeline one is emptied (row D-71)", func(v *View) {
			v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}}, true
		}, WriteHistory{}),
		{
			name: "an up-to-date history is left unchanged", view: healthyLeader(), rule: "leader.steady",
			with: func(v *View) {
				v.Local.Timeline = 3
				v.Store.Cluster.History, v.Store.Cluster.HistorySeen = []TimelineRecord{{Timeline: 1}, {Timeline: 2}}, true
			},
		},
		leads("reconcile.checkpoint", "a checkpoint follows a promotion",
			func(v *View) { v.Local.PromotedCheckpoint = pgstate.No }, CheckpointNow{}),
		leads("reconcile.failover_done", "a fulfilled request is cleared rather than refused", func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "c", Candidate: "a", ModRevision: leaderRev - 1}
		}, ClearFailover{Revision: leaderRev - 1, Why: "done"}),
		leads("reconcile.failover_done", "a fulfilled request to a Patroni leader without a candidate is cleared",
			func(v *View) {
				v.Store.Cluster.Failover = FailoverRequest{Leader: "c", ModRevision: leaderRev - 1}
			}, ClearFailover{Revision: leaderRev - 1, Why: "done"}),
	}
}
