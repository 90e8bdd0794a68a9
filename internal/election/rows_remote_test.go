package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// remoteSource is the remote cluster in these tests, which member a follows.
var remoteSource = Source{Name: pgstate.RemoteCluster, ConnURL: "postgres://10.9.0.1:5432"}

func standbyCluster(v *View) { v.Policy.StandbyCluster, v.Policy.Remote = true, remoteSource }

func standbyLeader() View {
	v := healthyLeader()
	standbyCluster(&v)
	v.Local.Role, v.Local.Signal, v.Local.Streaming, v.Local.PromotedCheckpoint = pgstate.RoleStandby, true, true, pgstate.Unknown
	v.Local.Upstream, v.Local.UpstreamConnURL = remoteSource.Name, remoteSource.ConnURL
	setMember(&v, "a", func(m *Member) { m.Role = roleStandbyLeader })
	return v
}

// steppingDown returns the View of a leader whose primary was stopped cleanly in order to follow the remote cluster.
func steppingDown() View {
	v := healthyLeader()
	standbyCluster(&v)
	v.Local.Server, v.Local.Role, v.Local.CleanShutdown = ServerDown, pgstate.RoleUnknown, pgstate.Yes
	return v
}

// returning returns the View of a member with a former primary's data, while another member leads the standby cluster.
func returning() View {
	v := downStandby()
	standbyCluster(&v)
	v.Local.Signal = false
	return v
}

// returningCompared is like returning, but the remote cluster is known to have all of the member's WAL.
func returningCompared() View {
	v := returning()
	v.Local.Remote = RemoteComparison{At: testNow}
	return v
}

func switchoverToB(v *View) {
	v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 90}
	v.Store.FailoverAt = testNow - time.Second
}

func divergeFromRemote(v *View, d Divergence) {
	v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-time.Minute
	v.Local.Divergence, v.Local.DivergenceFor, v.Local.DivergedAt, v.Local.DivergenceDetail = d, v.LeaderLease.Revision, testNow, "12 bytes beyond the fork"
}

// othersCreate leaves no other member with usable data.
func othersCreate(v *View) {
	for _, name := range []string{"b", "c"} {
		setMember(v, name, func(m *Member) { m.State = StateCreating })
	}
}

func stepFailed(v *View, why string) JobResult {
	return JobResult{Kind: JobHandOver, At: testNow, Err: why, Class: ClassOther, Failures: 1, For: v.Store.Cluster.ConfigRev}
}

func remoteRows() []row {
	from := StartStandby{Upstream: remoteSource.Name, ConnURL: remoteSource.ConnURL}
	copied := Clone{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL}
	follow := Follow{Upstream: remoteSource.Name, ConnURL: remoteSource.ConnURL}
	return []row{
		{name: "a standby cluster's leader is not promoted", view: standbyLeader(), rule: "remote.steady"},
		{
			name: "the leader is on the remote cluster's next timeline", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { v.Local.Timeline = 7 },
		},
		{
			name: "its slots are missing", view: standbyLeader(), rule: "remote.steady",
			also: []RuleID{"reconcile.slots"},
			with: func(v *View) { v.Local.Slots = nil }, want: []Action{makeSlots("b", "c")},
		},
		{
			name: "a checkpoint is needed before other members can rewind", view: standbyLeader(),
			rule: "remote.steady", also: []RuleID{"reconcile.checkpoint"},
			with: func(v *View) { v.Local.PromotedCheckpoint = pgstate.No }, want: []Action{CheckpointNow{}},
		},
		{
			name: "it previously followed the leader", view: standbyLeader(), rule: "remote.follow",
			want: []Action{follow},
			with: func(v *View) { v.Local.Upstream, v.Local.UpstreamConnURL = "b", urlOf("b") },
		},
		{
			name: "the remote cluster has a new address", view: standbyLeader(), rule: "remote.follow",
			want: []Action{follow},
			with: func(v *View) { v.Local.UpstreamConnURL = "postgres://10.9.0.2:5432" },
		},
		{
			name: "only an archive is configured", view: standbyLeader(), rule: "remote.follow", want: []Action{Follow{}},
			with: func(v *View) { v.Policy.Remote = Source{} },
		},
		{
			name: "no WAL arrives", view: standbyLeader(), rule: "remote.not_streaming", problem: true,
			want: []Action{follow},
			with: func(v *View) { v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-time.Minute },
		},
		{
			name: "an operator rebuilds the standby cluster", view: standbyLeader(), rule: "remote.reinit_command",
			want: []Action{copied},
			with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 1, FromRemote: true}} },
		},
		{
			name: "a reinit from before this member led", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 1}} },
		},
		{
			name: "a remote failover lost local WAL", view: standbyLeader(), rule: "remote.diverged", problem: true,
			contains: "12 bytes",
			with:     func(v *View) { divergeFromRemote(v, DivergenceRewind) },
			want:     []Action{Rewind{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL}},
		},
		{
			name: "diverged while no other member has usable data", view: standbyLeader(), rule: "remote.diverged",
			contains: "12 bytes",
			with:     func(v *View) { divergeFromRemote(v, DivergenceRewind); othersCreate(v) },
		},
		{
			name: "diverged with a leftover synchronous set", view: standbyLeader(), rule: "remote.diverged",
			problem: true, want: []Action{DeleteSync{}},
			with: func(v *View) { divergeFromRemote(v, DivergenceRewind); v.Store.Cluster.Sync.ModRevision = 60 },
		},
		{
			name: "diverged and pg_rewind failed recently", view: standbyLeader(), rule: "remote.diverged", problem: true,
			with: func(v *View) {
				divergeFromRemote(v, DivergenceRewind)
				v.Results = Results{failed(JobRewind, ClassOther, 1, 0)}
			},
		},
		{
			name: "diverged and pg_rewind keeps failing", view: standbyLeader(), rule: "remote.diverged", problem: true,
			want: []Action{copied},
			with: func(v *View) {
				divergeFromRemote(v, DivergenceRewind)
				v.Results = Results{failed(JobRewind, ClassOther, 3, 0)}
			},
		},
		{
			name: "diverged beyond the reach of pg_rewind", view: standbyLeader(), rule: "remote.diverged",
			problem: true, contains: "diverged", want: []Action{copied},
			with: func(v *View) { divergeFromRemote(v, DivergenceClone) },
		},
		{
			name: "diverged with pg_rewind disabled", view: standbyLeader(), rule: "remote.diverged", problem: true,
			want: []Action{copied},
			with: func(v *View) { divergeFromRemote(v, DivergenceRewind); v.Policy.UseRewind = false },
		},
		{
			name: "a clone of the remote cluster failed recently", view: standbyLeader(), rule: "remote.diverged",
			problem: true,
			with: func(v *View) {
				divergeFromRemote(v, DivergenceClone)
				v.Results = Results{failed(JobClone, ClassPeer, 1, 0)}
			},
		},
		{
			name: "the remote address belongs to another system", view: standbyLeader(), rule: "remote.diverged",
			problem: true,
			with:    func(v *View) { divergeFromRemote(v, DivergenceOtherSystem) },
		},
		{
			name: "the remote timeline begins at an incomplete record", view: standbyLeader(), rule: "remote.incomplete_record",
			with: func(v *View) { divergeFromRemote(v, DivergenceIncomplete) }, want: []Action{StopServer{Fast: true}},
		},
		{name: "its server is down", view: standbyLeader(), rule: "remote.start", with: func(v *View) { v.Local.Server = ServerDown }, want: []Action{from}},
		{
			name: "standby_cluster is added to a running cluster", view: healthyLeader(), rule: "remote.step_down",
			with: standbyCluster,
			want: []Action{StepDown{To: remoteSource}},
		},
		{
			name: "the agent died while the primary stepped down", view: steppingDown(), rule: "remote.step_down",
			want: []Action{StepDown{To: remoteSource}},
		},
		{
			name: "the remote cluster has all WAL", view: steppingDown(), rule: "remote.start", want: []Action{from},
			with: func(v *View) { v.Results = Results{{Kind: JobHandOver, At: testNow, For: v.Store.Cluster.ConfigRev}} },
		},
		{
			name: "the remote cluster lacks WAL", view: steppingDown(), rule: "remote.stay_primary", problem: true,
			want: []Action{StayPrimary{Why: "it lacks 7 bytes"}},
			with: func(v *View) { v.Results = Results{stepFailed(v, "it lacks 7 bytes")} },
		},
		{
			name: "the remote cluster cannot be followed", view: healthyLeader(), rule: "remote.stay_primary",
			problem: true, want: []Action{StayPrimary{Why: "no response"}},
			with: func(v *View) { standbyCluster(v); v.Results = Results{stepFailed(v, "no response")} },
		},
		{name: "a former primary returns", view: returning(), rule: "remote.keep_data", want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}}},
		{
			name: "a former primary returns without a leader", view: returning(), rule: "remote.keep_data",
			want: []Action{CompareHistory{Leader: pgstate.RemoteCluster}},
			with: func(v *View) { v.Store.Cluster.Leader = Leader{} },
		},
		{
			name: "a former primary has diverged from the remote cluster", view: returning(), rule: "remote.keep_data",
			problem: true, contains: "12 bytes beyond the fork",
			with: func(v *View) {
				comparedWithRemote(v, DivergenceRewind)
				v.Commands = []Command{{Kind: CommandRestart, ID: 7}}
			},
			want: []Action{RefuseCommand{Command: 7, Why: "this member has a former primary's data, and the remote " +
				"cluster has diverged and lacks some of its WAL: 12 bytes beyond the fork"}},
		},
		{
			name: "a former primary cannot reach the remote cluster", view: returning(), rule: "remote.keep_data",
			problem: true, contains: "all of its WAL failed",
			with: func(v *View) {
				v.Store.Cluster.Leader, v.Results = Leader{}, Results{failed(JobCompare, ClassPeer, 1, 0)}
			},
		},
		{
			name: "a former primary has only an archive to compare with", view: returning(), rule: "remote.keep_data",
			problem: true, contains: "has no host",
			with: func(v *View) { v.Policy.Remote = Source{} },
		},
		{
			name: "an operator discarded the former primary's timeline", view: returning(), rule: "member.compare",
			want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) { v.Policy.DiscardUpTo = v.Local.Timeline },
		},
		{
			name: "an operator reinitializes the former primary", view: returning(), rule: "member.reinit_command",
			want: []Action{cloneOf("a")},
			with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 7}} },
		},
		{
			name: "the remote cluster has all of the former primary's WAL", view: returningCompared(),
			rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
		},
		{
			name: "a local failover superseded the former primary", view: returning(), rule: "member.compare",
			want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) {
				v.Store.Cluster.HistorySeen, v.Store.Cluster.History = true, []TimelineRecord{{Timeline: v.Local.Timeline, Switch: 100}}
			},
		},
		{
			name: "standby_cluster points to this cluster", view: healthyLeader(), rule: "remote.stay_primary",
			problem: true, contains: "points to b,",
			with: func(v *View) { standbyCluster(v); v.Policy.Remote.ConnURL = "postgres://10.9.0.1,b:5432" },
			want: []Action{StayPrimary{Why: "standby_cluster points to b, which is a member of this cluster"}},
		},
		{
			name: "a configuration change allows another attempt", view: healthyLeader(), rule: "remote.step_down",
			want: []Action{StepDown{To: remoteSource}},
			with: func(v *View) {
				standbyCluster(v)
				v.Results = Results{stepFailed(v, "no response")}
				v.Store.Cluster.ConfigRev++
			},
		},
		{
			name: "there is only an archive to follow", view: healthyLeader(), rule: "remote.step_down",
			want: []Action{StepDown{}},
			with: func(v *View) { v.Policy.StandbyCluster = true },
		},
		{
			name: "the archive delivered a timeline of the remote cluster", view: standbyLeader(),
			rule: "remote.steady", also: []RuleID{"sync.turn_off"},
			with: func(v *View) { archiveOnly(v); v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 19, 60 },
			want: []Action{DeleteSync{}},
		},
		{
			name: "the archive has not delivered a new timeline yet", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { archiveOnly(v); v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 0, 60 },
		},
		{
			name: "the remote cluster has all locally acknowledged commits", view: standbyLeader(),
			rule: "remote.steady", also: []RuleID{"sync.turn_off"},
			with: func(v *View) { v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 19, 60 },
			want: []Action{DeleteSync{}},
		},
		{
			name: "the remote cluster is not promoted yet", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { v.Store.Cluster.Sync.ModRevision = 60 },
		},
		{
			name: "an operator's restart", view: standbyLeader(), rule: "remote.restart",
			want: []Action{RestartServer{Command: 7}},
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} },
		},
		{
			name: "the remote primary has higher settings", view: standbyLeader(), rule: "remote.restart",
			want: []Action{RestartServer{}},
			with: func(v *View) { v.Local.InsufficientSettings = "max_connections" }, contains: "max_connections",
		},
		{
			name: "a switchover", view: standbyLeader(), rule: "remote.hand_over", want: []Action{Follow{}},
			with: switchoverToB,
		},
		{
			name: "a switchover after the remote slot is free", view: standbyLeader(), rule: "remote.hand_over",
			want: []Action{ReleaseLeader{Why: "switchover to b"}},
			with: func(v *View) {
				switchoverToB(v)
				v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = "", "", false
			},
		},
		{
			name: "the lease ends and the standby keeps running", view: standbyLeader(), rule: "lease.lost_as_standby",
			problem: true, want: []Action{ForgetLeader{}},
			with: func(v *View) { v.Now = v.LeaderLease.DemoteAt(testMargin) },
		},
		{
			name: "the lease ends after the fencer has signaled the promotion", view: standbyLeader(),
			rule: "lease.expiring", problem: true,
			with: func(v *View) { v.Now, v.Fencer.Promoted = v.LeaderLease.DemoteAt(testMargin), true },
			want: []Action{Demote{Why: "lease margin reached"}},
		},
		{
			name: "standby_cluster is removed from the configuration", view: standbyLeader(), rule: "leader.promote",
			want: []Action{Promote{}},
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.Remote, v.Store.Cluster.LeaderEpoch.NextTimeline = false, Source{}, 2
			},
		},
		{
			name: "the configuration is unreadable", view: standbyLeader(), rule: "leader.wait_config", problem: true,
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.Remote, v.Store.ConfigUnread, v.Store.Cluster.LeaderEpoch.NextTimeline = false, Source{}, true, 2
			},
		},
		{
			name: "a member that cannot read the configuration does not lead", view: vacant(),
			rule: "race.not_eligible", problem: true, contains: "cannot read",
			with: func(v *View) { v.Store.ConfigUnread = true },
		},
		{
			name: "standby_cluster is added while paused", view: healthyLeader(), rule: "remote.not_demoted",
			problem: true,
			with:    func(v *View) { standbyCluster(v); v.Policy.Pause = true },
		},
		{
			name: "a paused primary is not restarted in a standby cluster", view: healthyLeader(),
			rule: "remote.refuse_restart", problem: true,
			with: func(v *View) {
				standbyCluster(v)
				v.Policy.Pause, v.Commands = true, []Command{{Kind: CommandRestart, ID: 7}}
			},
			want: []Action{RefuseCommand{Command: 7, Why: "standby_cluster is configured, so PostgreSQL cannot be started as a primary"}},
		},
		{
			name: "a standby takes over a standby cluster without a leader", view: vacant(), rule: "race.acquire",
			with: standbyCluster,
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2 + ForeignTimelines, LSN: 100,
				Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a lagging standby gets the missing WAL from the remote cluster", view: vacant(), rule: "race.acquire",
			with: func(v *View) {
				standbyCluster(v)
				v.Store.Cluster.LeaderEpoch.NextTimeline, v.Store.Cluster.Status.Optime = 2+ForeignTimelines, 1<<30
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 3 + ForeignTimelines, LSN: 100,
				Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a standby that is far behind a primary which stepped down", view: vacant(),
			rule: "race.not_eligible", problem: true, contains: "behind",
			with: func(v *View) { standbyCluster(v); v.Store.Cluster.Status.Optime = 1 << 30 },
		},
		{
			name: "the next leader skips no further timelines", view: vacant(), rule: "race.acquire",
			with: func(v *View) { standbyCluster(v); v.Store.Cluster.LeaderEpoch.NextTimeline = 2 + ForeignTimelines },
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 3 + ForeignTimelines, LSN: 100,
				Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a primary does not take the key of a standby cluster", view: vacant(), rule: "vacant.demote",
			problem: true,
			with:    func(v *View) { standbyCluster(v); v.Local.Role, v.Local.Signal = pgstate.RolePrimary, false },
			want:    []Action{Demote{Why: "primary without the leader key"}},
		},
		{
			name: "an empty member clones the standby leader", view: downStandby(), rule: "member.clone",
			want: []Action{cloneOf("a")},
			with: func(v *View) {
				standbyCluster(v)
				v.Local = Local{Data: DataEmpty, Server: ServerDown}
				setMember(v, "a", func(m *Member) { m.Role = roleStandbyLeader })
			},
		},
		{
			name: "a standby cluster is bootstrapped by cloning", view: emptyStore(), rule: "bootstrap.run",
			want: []Action{Bootstrap{From: remoteSource}},
			with: func(v *View) {
				standbyCluster(v)
				v.Store.Cluster.Initialize = Initialize{State: BootstrapRunning, Runner: "b", RunnerEver: true, ModRevision: 6}
			},
		},
		{
			name: "the remote cluster has no address", view: emptyStore(), rule: "bootstrap.wait_claim", problem: true,
			with: func(v *View) { v.Policy.StandbyCluster = true }, contains: "neither the address",
		},
		{
			name: "a standby cluster is bootstrapped from a backup", view: emptyStore(), rule: "bootstrap.run",
			want: []Action{Bootstrap{From: Source{Name: pgstate.RemoteCluster}}},
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.MayRestore = true, true
				v.Store.Cluster.Initialize = Initialize{State: BootstrapRunning, Runner: "b", RunnerEver: true, ModRevision: 6}
			},
		},
		{
			name: "the leader has only the archive", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) {
				v.Policy.Remote, v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = Source{}, "", "", false
			},
		},
	}
}

func archiveOnly(v *View) {
	v.Policy.Remote, v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = Source{}, "", "", false
}
