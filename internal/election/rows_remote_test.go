package election

import "time"

// The remote cluster of the tests, and a, whose server follows it.
var remoteSource = Source{Name: RemoteCluster, ConnURL: "postgres://10.9.0.1:5432"}

func standbyCluster(v *View) { v.Policy.StandbyCluster, v.Policy.Remote = true, remoteSource }

func standbyLeader() View {
	v := healthyLeader()
	standbyCluster(&v)
	v.Local.Role, v.Local.Signal, v.Local.Streaming, v.Local.PromotedCheckpoint = RoleStandby, true, true, Unknown
	v.Local.Upstream, v.Local.UpstreamConnURL = remoteSource.Name, remoteSource.ConnURL
	setMember(&v, "a", func(m *Member) { m.Role = roleStandbyLeader })
	return v
}

// steppingDown is a leader whose primary was stopped cleanly, to follow the remote cluster.
func steppingDown() View {
	v := healthyLeader()
	standbyCluster(&v)
	v.Local.Server, v.Local.Role, v.Local.CleanShutdown = ServerDown, RoleUnknown, Yes
	return v
}

// returning is a member whose data were a primary's when it was last seen. Another member leads the standby cluster.
func returning() View {
	v := downStandby()
	standbyCluster(&v)
	v.Local.Signal = false
	return v
}

// steppedAside is one that the remote cluster is known to have all of.
func steppedAside() View {
	v := returning()
	v.Local.Remote = Asked{At: testNow}
	return v
}

func switchoverToB(v *View) {
	v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 90}
	v.Store.FailoverAt = testNow - time.Second
}

func partedFromRemote(v *View, d Divergence) {
	v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-time.Minute
	v.Local.Divergence, v.Local.DivergenceFor, v.Local.DivergedAt, v.Local.DivergenceDetail = d, v.Own.Revision, testNow, "12 bytes beyond the fork"
}

// othersCreate: no other member has usable data.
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
			name: "the leader came from the remote cluster's next timeline", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { v.Local.Timeline = 7 },
		},
		{
			name: "its slots are missing", view: standbyLeader(), rule: "remote.steady", also: []RuleID{"reconcile.slots"},
			with: func(v *View) { v.Local.Slots = nil }, want: []Action{makeSlots("b", "c")},
		},
		{
			name: "others could not be rewound to it yet", view: standbyLeader(), rule: "remote.steady", also: []RuleID{"reconcile.checkpoint"},
			with: func(v *View) { v.Local.PromotedCheckpoint = No }, want: []Action{CheckpointNow{}},
		},
		{
			name: "it followed the leader before", view: standbyLeader(), rule: "remote.follow", want: []Action{follow},
			with: func(v *View) { v.Local.Upstream, v.Local.UpstreamConnURL = "b", urlOf("b") },
		},
		{
			name: "the remote cluster moved", view: standbyLeader(), rule: "remote.follow", want: []Action{follow},
			with: func(v *View) { v.Local.UpstreamConnURL = "postgres://10.9.0.2:5432" },
		},
		{
			name: "there is an archive alone", view: standbyLeader(), rule: "remote.follow", want: []Action{Follow{}},
			with: func(v *View) { v.Policy.Remote = Source{} },
		},
		{
			name: "nothing arrives", view: standbyLeader(), rule: "remote.not_streaming", trouble: true, want: []Action{follow},
			with: func(v *View) { v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-time.Minute },
		},
		{
			name: "a failover there has lost what is here", view: standbyLeader(), rule: "remote.diverged", trouble: true, says: "12 bytes",
			with: func(v *View) { partedFromRemote(v, DivergenceRewind) }, want: []Action{Rewind{Source: remoteSource.Name, ConnURL: remoteSource.ConnURL}},
		},
		{
			name: "and no other member has usable data yet", view: standbyLeader(), rule: "remote.diverged", says: "12 bytes",
			with: func(v *View) { partedFromRemote(v, DivergenceRewind); othersCreate(v) },
		},
		{
			name: "and a synchronous set is left from before", view: standbyLeader(), rule: "remote.diverged", trouble: true, want: []Action{DeleteSync{}},
			with: func(v *View) { partedFromRemote(v, DivergenceRewind); v.Store.Cluster.Sync.ModRevision = 60 },
		},
		{
			name: "and pg_rewind has just failed", view: standbyLeader(), rule: "remote.diverged", trouble: true,
			with: func(v *View) {
				partedFromRemote(v, DivergenceRewind)
				v.Results = Results{failed(JobRewind, ClassOther, 1, 0)}
			},
		},
		{
			name: "and pg_rewind fails", view: standbyLeader(), rule: "remote.diverged", trouble: true, want: []Action{copied},
			with: func(v *View) {
				partedFromRemote(v, DivergenceRewind)
				v.Results = Results{failed(JobRewind, ClassOther, 3, 0)}
			},
		},
		{
			name: "and pg_rewind is no way out", view: standbyLeader(), rule: "remote.diverged", trouble: true, says: "diverged", want: []Action{copied},
			with: func(v *View) { partedFromRemote(v, DivergenceClone) },
		},
		{
			name: "and pg_rewind is switched off", view: standbyLeader(), rule: "remote.diverged", trouble: true, want: []Action{copied},
			with: func(v *View) { partedFromRemote(v, DivergenceRewind); v.Policy.UseRewind = false },
		},
		{
			name: "a copy of the remote cluster has just failed", view: standbyLeader(), rule: "remote.diverged", trouble: true,
			with: func(v *View) {
				partedFromRemote(v, DivergenceClone)
				v.Results = Results{failed(JobClone, ClassPeer, 1, 0)}
			},
		},
		{
			name: "the remote address is another system's", view: standbyLeader(), rule: "remote.diverged", trouble: true,
			with: func(v *View) { partedFromRemote(v, DivergenceWrongOwner) },
		},
		{name: "its server is down", view: standbyLeader(), rule: "remote.start", with: func(v *View) { v.Local.Server = ServerDown }, want: []Action{from}},
		{
			name: "the section appears in a running cluster", view: healthyLeader(), rule: "remote.step_down", with: standbyCluster,
			want: []Action{StepDown{To: remoteSource}},
		},
		{
			name: "the agent died while the primary stepped down", view: steppingDown(), rule: "remote.step_down", want: []Action{StepDown{To: remoteSource}},
		},
		{
			name: "the remote cluster has everything", view: steppingDown(), rule: "remote.start", want: []Action{from},
			with: func(v *View) { v.Results = Results{{Kind: JobHandOver, At: testNow, For: v.Store.Cluster.ConfigRev}} },
		},
		{
			name: "the remote cluster lacks something", view: steppingDown(), rule: "remote.stay_primary", trouble: true, want: []Action{LeadOn{Why: "it lacks 7 bytes"}},
			with: func(v *View) { v.Results = Results{stepFailed(v, "it lacks 7 bytes")} },
		},
		{
			name: "the remote cluster cannot be followed", view: healthyLeader(), rule: "remote.stay_primary", trouble: true, want: []Action{LeadOn{Why: "no answer"}},
			with: func(v *View) { standbyCluster(v); v.Results = Results{stepFailed(v, "no answer")} },
		},
		{name: "a former primary's data come back", view: returning(), rule: "remote.keep_data", want: []Action{CompareHistory{Leader: RemoteCluster}}},
		{
			name: "and nobody leads", view: returning(), rule: "remote.keep_data", want: []Action{CompareHistory{Leader: RemoteCluster}},
			with: func(v *View) { v.Store.Cluster.Leader = Leader{} },
		},
		{
			name: "and the remote cluster went on without some of them", view: returning(), rule: "remote.keep_data", trouble: true, says: "12 bytes beyond the fork",
			with: func(v *View) {
				askedAndFound(v, DivergenceRewind)
				v.Commands = []Command{{Kind: CommandRestart, ID: 7}}
			},
			want: []Action{RefuseCommand{Command: 7, Why: "the data here were a primary's, and the remote cluster went on without some of them: 12 bytes beyond the fork"}},
		},
		{
			name: "and the remote cluster does not answer", view: returning(), rule: "remote.keep_data", trouble: true, says: "it is not known whether",
			with: func(v *View) {
				v.Store.Cluster.Leader, v.Results = Leader{}, Results{failed(JobCompare, ClassPeer, 1, 0)}
			},
		},
		{
			name: "and there is an archive alone", view: returning(), rule: "remote.keep_data", trouble: true, says: "names no host",
			with: func(v *View) { v.Policy.Remote = Source{} },
		},
		{
			name: "and somebody who knew of their timeline gave them up", view: returning(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) { v.Policy.GivesUp = v.Local.Timeline },
		},
		{
			name: "and a person gives them up", view: returning(), rule: "member.reinit_command", want: []Action{cloneOf("a")},
			with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 7}} },
		},
		{
			name: "and the remote cluster has all of them", view: steppedAside(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
		},
		{
			name: "and a failover of this very cluster left them behind", view: returning(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) {
				v.Store.Cluster.HistorySeen, v.Store.Cluster.History = true, []TimelineRecord{{Timeline: v.Local.Timeline, Switch: 100}}
			},
		},
		{
			name: "it is to follow itself", view: healthyLeader(), rule: "remote.stay_primary", trouble: true, says: "names b,",
			with: func(v *View) { standbyCluster(v); v.Policy.Remote.ConnURL = "postgres://10.9.0.1,b:5432" },
			want: []Action{LeadOn{Why: "standby_cluster names b, which is a member of this very cluster"}},
		},
		{
			name: "another section is another try", view: healthyLeader(), rule: "remote.step_down", want: []Action{StepDown{To: remoteSource}},
			with: func(v *View) {
				standbyCluster(v)
				v.Results = Results{stepFailed(v, "no answer")}
				v.Store.Cluster.ConfigRev++
			},
		},
		{
			name: "there is only an archive to follow", view: healthyLeader(), rule: "remote.step_down", want: []Action{StepDown{}},
			with: func(v *View) { v.Policy.StandbyCluster = true },
		},
		{
			name: "the archive has brought a timeline of the remote cluster", view: standbyLeader(), rule: "remote.steady", also: []RuleID{"sync.turn_off"},
			with: func(v *View) { archiveAlone(v); v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 19, 60 }, want: []Action{DeleteSync{}},
		},
		{
			name: "it has brought none yet", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { archiveAlone(v); v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 0, 60 },
		},
		{
			name: "what was acknowledged here is in the remote cluster's log", view: standbyLeader(), rule: "remote.steady", also: []RuleID{"sync.turn_off"},
			with: func(v *View) { v.Local.Timeline, v.Store.Cluster.Sync.ModRevision = 19, 60 }, want: []Action{DeleteSync{}},
		},
		{
			name: "the remote cluster is not promoted yet", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) { v.Store.Cluster.Sync.ModRevision = 60 },
		},
		{
			name: "an operator's restart", view: standbyLeader(), rule: "remote.restart", want: []Action{RestartServer{Command: 7}},
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} },
		},
		{
			name: "the remote primary has outgrown it", view: standbyLeader(), rule: "remote.restart", want: []Action{RestartServer{}},
			with: func(v *View) { v.Local.Outgrown = "max_connections" }, says: "max_connections",
		},
		{
			name: "a switchover", view: standbyLeader(), rule: "remote.hand_over", want: []Action{Follow{}}, with: switchoverToB,
		},
		{
			name: "and the slot at the remote cluster is free", view: standbyLeader(), rule: "remote.hand_over", want: []Action{ReleaseLeader{Why: "switchover to b"}},
			with: func(v *View) {
				switchoverToB(v)
				v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = "", "", false
			},
		},
		{
			name: "the lease ends and the standby runs on", view: standbyLeader(), rule: "lease.lost_as_standby", trouble: true, want: []Action{ForgetLeader{}},
			with: func(v *View) { v.Now = v.Own.DemoteAt(testMargin) },
		},
		{
			name: "the lease ends after the fencer has asked for the promotion", view: standbyLeader(), rule: "lease.expiring", trouble: true,
			with: func(v *View) { v.Now, v.Fencer.Promoted = v.Own.DemoteAt(testMargin), true }, want: []Action{Demote{Why: "lease margin reached"}},
		},
		{
			name: "the section is taken out of the configuration", view: standbyLeader(), rule: "leader.promote", want: []Action{Promote{}},
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.Remote, v.Store.Cluster.LeaderEpoch.NextTimeline = false, Source{}, 2
			},
		},
		{
			name: "whether this is a standby cluster is not known", view: standbyLeader(), rule: "leader.wait_config", trouble: true,
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.Remote, v.Store.ConfigUnread, v.Store.Cluster.LeaderEpoch.NextTimeline = false, Source{}, true, 2
			},
		},
		{
			name: "who does not know it does not lead", view: vacant(), rule: "race.not_eligible", trouble: true, says: "cannot read",
			with: func(v *View) { v.Store.ConfigUnread = true },
		},
		{
			name: "the section appears in a pause", view: healthyLeader(), rule: "remote.not_demoted", trouble: true,
			with: func(v *View) { standbyCluster(v); v.Policy.Pause = true },
		},
		{
			name: "such a leader is not restarted", view: healthyLeader(), rule: "remote.refuse_restart", trouble: true,
			with: func(v *View) {
				standbyCluster(v)
				v.Policy.Pause, v.Commands = true, []Command{{Kind: CommandRestart, ID: 7}}
			},
			want: []Action{RefuseCommand{Command: 7, Why: "the configuration asks for a standby cluster, in which no server is started as a primary"}},
		},
		{
			name: "a standby leads a standby cluster whose leader is gone", view: vacant(), rule: "race.acquire", with: standbyCluster,
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2 + ForeignTimelines, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a standby that is far behind, and gets the rest from the remote cluster", view: vacant(), rule: "race.acquire",
			with: func(v *View) {
				standbyCluster(v)
				v.Store.Cluster.LeaderEpoch.NextTimeline, v.Store.Cluster.Status.Optime = 2+ForeignTimelines, 1<<30
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 3 + ForeignTimelines, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a standby that is far behind a primary which stepped down", view: vacant(), rule: "race.not_eligible", trouble: true, says: "behind",
			with: func(v *View) { standbyCluster(v); v.Store.Cluster.Status.Optime = 1 << 30 },
		},
		{
			name: "its next leader leaves out no more timelines", view: vacant(), rule: "race.acquire",
			with: func(v *View) { standbyCluster(v); v.Store.Cluster.LeaderEpoch.NextTimeline = 2 + ForeignTimelines },
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 3 + ForeignTimelines, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "a primary does not take the key of a standby cluster", view: vacant(), rule: "vacant.demote", trouble: true,
			with: func(v *View) { standbyCluster(v); v.Local.Role, v.Local.Signal = RolePrimary, false },
			want: []Action{Demote{Why: "primary without the leader key"}},
		},
		{
			name: "an empty member copies the standby leader", view: downStandby(), rule: "member.clone", want: []Action{cloneOf("a")},
			with: func(v *View) {
				standbyCluster(v)
				v.Local = Local{Data: DataEmpty, Server: ServerDown}
				setMember(v, "a", func(m *Member) { m.Role = roleStandbyLeader })
			},
		},
		{
			name: "a standby cluster is a copy", view: emptyStore(), rule: "bootstrap.run", want: []Action{Bootstrap{From: remoteSource}},
			with: func(v *View) {
				standbyCluster(v)
				v.Store.Cluster.Initialize = Initialize{State: BootstrapRunning, Runner: "b", RunnerEver: true, ModRevision: 6}
			},
		},
		{
			name: "nobody knows where the remote cluster is", view: emptyStore(), rule: "bootstrap.wait_claim", trouble: true,
			with: func(v *View) { v.Policy.StandbyCluster = true }, says: "neither its address",
		},
		{
			name: "a standby cluster is made from a backup", view: emptyStore(), rule: "bootstrap.run", want: []Action{Bootstrap{From: Source{Name: RemoteCluster}}},
			with: func(v *View) {
				v.Policy.StandbyCluster, v.Policy.MayRestore = true, true
				v.Store.Cluster.Initialize = Initialize{State: BootstrapRunning, Runner: "b", RunnerEver: true, ModRevision: 6}
			},
		},
		{
			name: "the leader has the archive alone", view: standbyLeader(), rule: "remote.steady",
			with: func(v *View) {
				v.Policy.Remote, v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = Source{}, "", "", false
			},
		},
	}
}

func archiveAlone(v *View) {
	v.Policy.Remote, v.Local.Upstream, v.Local.UpstreamConnURL, v.Local.Streaming = Source{}, "", "", false
}
