package election

import (
	"testing"
	"time"
)

func cloneOf(name string) Clone { return Clone{Source: name, ConnURL: urlOf(name)} }

func memberDataRows() []row {
	primary := func(v *View) { v.Local.Role, v.Local.Signal = RolePrimary, false }
	demote := []Action{Demote{Why: "another member leads"}}
	empty := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local = Local{Data: DataEmpty, Server: ServerDown, At: testNow, ConfigRev: 8}
			if f != nil {
				f(v)
			}
		}
	}
	return []row{
		{name: "a primary while another leads", view: healthyStandby(), rule: "member.demote", trouble: true, with: primary, want: demote},
		{
			name: "a primary that does not answer while another leads", view: healthyStandby(), rule: "member.demote", trouble: true, want: demote,
			with: func(v *View) { primary(v); v.Local.Server = ServerSilent },
		},
		{
			name: "a server that starts as a primary while another leads", view: healthyStandby(), rule: "member.demote", trouble: true, want: demote,
			with: func(v *View) { primary(v); v.Local.Server = ServerStarting },
		},
		{
			name: "the key bears the own name and is not ours: only reads are served", view: downStandby(), rule: "member.unowned_leader_key", trouble: true,
			with: func(v *View) { v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: 99} },
			want: []Action{StartStandby{}},
		},
		{
			name: "the key bears the own name and the own server is a primary (hole 8)", view: healthyStandby(), rule: "member.demote", trouble: true,
			with: func(v *View) {
				primary(v)
				v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: 99}
			},
			want: demote,
		},
		{
			name: "a directory that cannot be read is left alone", view: downStandby(), rule: "member.data_unreadable", trouble: true,
			with: func(v *View) { v.Local.Data, v.Local.DataDetail = DataUnreadable, "permission denied" }, says: "permission denied",
		},
		{
			name: "a directory with foreign files is left alone", view: downStandby(), rule: "member.data_foreign", trouble: true,
			with: func(v *View) { v.Local.Data = DataForeign },
		},
		{name: "an empty directory is filled", view: downStandby(), rule: "member.clone", with: empty(nil), want: []Action{cloneOf("a")}},
		{
			name: "an unfinished copy is begun anew", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Local.Data = DataPartial }),
			want: []Action{Clone{Source: "a", ConnURL: urlOf("a"), Partial: true}}, says: "unfinished",
		},
		{
			name: "an empty directory is filled from the member named by replicatefrom", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Self.Tags.ReplicateFrom = "c" }), want: []Action{cloneOf("c")},
		},
		{
			name: "an empty directory is filled from the leader when the member named by replicatefrom is away", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				setMember(v, "c", func(m *Member) { m.State = StateStopped })
			}),
			want: []Action{cloneOf("a")},
		},
		{
			name: "no copy before the leader serves, not even from another standby", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				setMember(v, "a", func(m *Member) { m.State = StateStarting })
			}),
			says: "does not serve yet",
		},
		{
			name: "no copy before the bootstrap is over", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Store.Cluster.Initialize.State = BootstrapRunning }), says: "bootstrap",
		},
		{
			name: "no copy from a leader without an address", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { setMember(v, "a", func(m *Member) { m.ConnURL = "" }) }), says: "nothing to clone from",
		},
		{
			name: "a copy that failed is tried again later", view: downStandby(), rule: "member.clone", trouble: true,
			with: empty(func(v *View) { v.Results = []JobResult{failed(JobClone, ClassPeer, 3, time.Second)} }), wake: 3 * time.Second,
		},
		{
			name: "a copy that failed long ago is tried again", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Results = []JobResult{failed(JobClone, ClassPeer, 3, 4*time.Second)} }), want: []Action{cloneOf("a")},
		},
		{
			name: "a paused member does not fill its directory (row H-009)", view: downStandby(), rule: "member.pause_down",
			with: empty(func(v *View) { v.Policy.Pause = true }),
		},
	}
}

func memberDownRows() []row {
	diverged := func(d Divergence) func(*View) {
		return func(v *View) { v.Local.Divergence, v.Local.DivergenceFor = d, leaderRev }
	}
	known := diverged(DivergenceNone)
	badData := func(v *View) { known(v); v.Results = []JobResult{failed(JobStart, ClassData, 2, time.Second)} }
	uncompared := func(failures int) func(*View) {
		return func(v *View) {
			v.Results = []JobResult{failed(JobCompare, ClassOther, failures, time.Second), failed(JobStart, ClassData, 2, time.Second)}
		}
	}
	reinit := func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 4}} }
	rewind := []Action{Rewind{Source: "a", ConnURL: urlOf("a")}}
	start := []Action{StartStandby{Upstream: "a", ConnURL: urlOf("a")}}
	rows := []row{
		{name: "paused, a server that is down stays down", view: downStandby(), rule: "member.pause_down", with: func(v *View) { v.Policy.Pause = true }},
		{name: "paused, a server that is down is started by hand (row H-176)", view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}}, with: func(v *View) {
			v.Policy.Pause, v.Commands = true, []Command{{Kind: CommandRestart, ID: 1}}
		}},
		{
			name: "paused, a leader that handed over comes back as a standby", view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) {
				v.Policy.Pause = true
				v.Local.Signal, v.Local.CleanShutdown = false, Yes
				v.Store.Cluster.Release = Release{LeaderRevision: 40, Name: "b", Checkpoint: 100, Timeline: 1, ModRevision: leaderRev}
			},
		},
		{
			name: "paused, a standby that somebody stopped after that stays down", view: downStandby(), rule: "member.pause_down",
			with: func(v *View) {
				v.Policy.Pause, v.Local.CleanShutdown = true, Yes
				v.Store.Cluster.Release = Release{LeaderRevision: 40, Name: "b", Checkpoint: 100, Timeline: 1, ModRevision: leaderRev}
			},
		},
		{name: "a fresh copy by an operator's word", view: downStandby(), rule: "member.reinit_command", with: reinit, want: []Action{cloneOf("a")}},
		{
			name: "a fresh copy of a running standby by an operator's word", view: healthyStandby(), rule: "member.reinit_command", with: reinit,
			want: []Action{cloneOf("a")},
		},
		{
			name: "a fresh copy of a standby that never came up", view: healthyStandby(), rule: "member.reinit_command", want: []Action{cloneOf("a")},
			with: func(v *View) { reinit(v); v.Local.Server, v.Local.Role = ServerStarting, RoleUnknown },
		},
		{
			name: "a fresh copy waits until it is known that the running server is no primary", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { reinit(v); v.Local.Role, v.Local.Signal = RoleUnknown, false },
		},
		{
			name: "a fresh copy is made while paused (row H-105)", view: downStandby(), rule: "member.reinit_command",
			with: func(v *View) { reinit(v); v.Policy.Pause = true }, want: []Action{cloneOf("a")},
		},
		{
			name: "a fresh copy from the leader, although replicatefrom names another", view: downStandby(), rule: "member.reinit_command",
			with: func(v *View) { reinit(v); v.Self.Tags.ReplicateFrom = "c"; v.Commands[0].FromLeader = true },
			want: []Action{Clone{Source: "a", ConnURL: urlOf("a"), Upstream: "c", UpstreamConnURL: urlOf("c")}},
		},
		{
			name: "a fresh copy is refused while the leader does not serve", view: downStandby(), rule: "member.reinit_command", trouble: true,
			with: func(v *View) { reinit(v); setMember(v, "a", func(m *Member) { m.Role = "replica" }) },
			want: []Action{RefuseCommand{Command: 4, Why: "the leader does not serve"}},
		},
		{
			name: "a fresh copy of another system is refused", view: downStandby(), rule: "member.reinit_command", trouble: true,
			with: func(v *View) { reinit(v); diverged(DivergenceWrongOwner)(v) },
			want: []Action{RefuseCommand{Command: 4, Why: "the leader serves another system"}},
		},
		{
			name: "a directory that PostgreSQL cannot start from is replaced", view: downStandby(), rule: "member.start_bad_data", trouble: true,
			with: badData, want: []Action{cloneOf("a")},
		},
		{
			name: "a directory that was never compared with the leader's is not replaced yet", view: downStandby(), rule: "member.compare", trouble: true,
			with: uncompared(startAttempts - 1), wake: time.Second,
		},
		{
			name: "a directory that cannot be compared is replaced", view: downStandby(), rule: "member.start_bad_data", trouble: true,
			with: uncompared(startAttempts), want: []Action{cloneOf("a")},
		},
		{
			name: "what does not start since the leader went another way is rewound", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) { badData(v); diverged(DivergenceRewind)(v) }, want: rewind,
		},
		{
			name: "a directory is not replaced by another system's", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				badData(v)
				diverged(DivergenceWrongOwner)(v)
				v.Results = append([]JobResult{{Kind: JobCompare, At: testNow - time.Second}}, v.Results...)
			}, says: "another system", wake: compareInterval,
		},
		{
			name: "whether it is another system's is looked at again", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: diverged(DivergenceWrongOwner), want: []Action{CompareHistory{Leader: "a"}}, wake: compareInterval,
		},
		{
			name: "a directory is not replaced because a port is taken", view: downStandby(), rule: "member.start", trouble: true,
			with: func(v *View) { known(v); v.Results = []JobResult{failed(JobStart, ClassEnv, 9, time.Second)} }, wake: 59 * time.Second,
		},
		{
			name: "a directory is not replaced by a leader that does not serve", view: downStandby(), rule: "member.start_bad_data", trouble: true,
			with: func(v *View) { badData(v); setMember(v, "a", func(m *Member) { m.State = StateStarting }) },
		},
		{name: "a server that went its own way is rewound", view: downStandby(), rule: "member.down_diverged", trouble: true, with: diverged(DivergenceRewind), want: rewind},
		{
			name: "a comparison with an older leader key does not count", view: downStandby(), rule: "member.compare",
			with: func(v *View) { diverged(DivergenceRewind)(v); v.Local.DivergenceFor-- }, want: []Action{CompareHistory{Leader: "a"}},
		},
		{
			name: "no rewind before the leader serves", view: downStandby(), rule: "member.down_diverged",
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				setMember(v, "a", func(m *Member) { m.Role = "replica" })
			},
		},
		{
			name: "a store that does not answer says nothing against a rewind", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassStore, 9, 4*time.Second)}
			},
			want: rewind,
		},
		{
			name: "after a store that did not answer the pause is short", view: downStandby(), rule: "member.down_diverged", trouble: true, wake: 3 * time.Second,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassStore, 9, time.Second)}
			},
		},
		{
			name: "a rewind that failed is tried again later", view: downStandby(), rule: "member.down_diverged", trouble: true, wake: 500 * time.Millisecond,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassPeer, 1, 500*time.Millisecond)}
			},
		},
		{
			name: "a rewind that failed twice gives way to a copy", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassData, 2, time.Second)}
			},
			want: []Action{cloneOf("a")},
		},
		{
			name: "a rewind waits for the leader's first checkpoint", view: downStandby(), rule: "member.down_diverged", trouble: true, wake: 14 * time.Minute,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Local.DivergedAt = v.Now - time.Minute
				setMember(v, "a", func(m *Member) { m.CheckpointAfterPromote = No })
			},
		},
		{
			name: "a rewind does not wait for that checkpoint for ever", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Local.DivergedAt = v.Now - checkpointTimeout
				setMember(v, "a", func(m *Member) { m.CheckpointAfterPromote = No })
			},
			want: rewind,
		},
		{
			name: "a rewind that is refused for want of a right gives way to a copy", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassRefused, 2, time.Second)}
			},
			want: []Action{cloneOf("a")},
		},
		{
			name: "a source that cannot be reached is waited for: a copy would need it, too", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassPeer, 9, time.Minute)}
			},
			want: rewind,
		},
		{
			name: "without pg_rewind a copy is made", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: func(v *View) { diverged(DivergenceRewind)(v); v.Policy.UseRewind = false }, want: []Action{cloneOf("a")},
		},
		{
			name: "what cannot be rewound is copied", view: downStandby(), rule: "member.down_diverged", trouble: true,
			with: diverged(DivergenceClone), want: []Action{cloneOf("a")},
		},
		{name: "a server that is down is compared with the leader first", view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}}},
		{
			name: "a standby starts while the leader is on its way", view: downStandby(), rule: "member.compare",
			with: func(v *View) { setMember(v, "a", func(m *Member) { m.Role = "replica" }) }, want: []Action{StartStandby{}},
		},
		{
			name: "a former primary waits while the leader is on its way", view: downStandby(), rule: "member.compare",
			with: func(v *View) {
				v.Local.Signal = false
				setMember(v, "a", func(m *Member) { m.Role = "replica" })
			},
		},
		{
			name: "a comparison that failed is made again later", view: downStandby(), rule: "member.compare", trouble: true,
			with: func(v *View) { v.Results = []JobResult{failed(JobCompare, ClassPeer, 1, 0)} }, wake: time.Second,
		},
		{
			name: "a comparison that cannot be made does not keep the server down for ever", view: downStandby(), rule: "member.start",
			with: func(v *View) { v.Results = []JobResult{failed(JobCompare, ClassPeer, 3, 0)} }, want: start,
		},
		{name: "a server that can stream is started", view: downStandby(), rule: "member.start", with: known, want: start},
	}
	return rows
}

func memberRunningRows() []row {
	quiet := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-time.Second
			if f != nil {
				f(v)
			}
		}
	}
	named := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 90}
			if f != nil {
				f(v)
			}
		}
	}
	offers := []Action{OfferLease{For: leaderRev}}
	return []row{
		{
			name: "on its way up", view: healthyStandby(), rule: "member.wait_server", with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second,
		},
		{
			name: "a leader key that somebody wrote by hand is deleted", view: healthyStandby(), rule: "store.key_without_lease", trouble: true,
			with: func(v *View) { v.Store.Cluster.Leader.Lease = 0 }, want: []Action{DeleteStrayKey{Name: "a", Revision: leaderRev}},
		},
		{
			name: "in a pause it stays", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Store.Cluster.Leader.Lease, v.Policy.Pause = 0, true },
		},
		{
			name: "a leader without an address leaves a standby without a source", view: healthyStandby(), rule: "member.unfollow", want: []Action{Follow{}},
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			},
		},
		{
			name: "a former leader that is not compared yet is no source of a cascade", view: healthyStandby(), rule: "member.follow", want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}},
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Self.Tags.ReplicateFrom, v.Store.PreviousLeader = "a", "a"
				setMember(v, "a", func(m *Member) { m.Role, m.ReplicationState = "replica", "" })
			},
		},
		{
			name: "a former leader that follows the new one is", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Self.Tags.ReplicateFrom, v.Store.PreviousLeader = "a", "a"
				setMember(v, "a", func(m *Member) { m.Role, m.ReplicationState = "replica", "streaming" })
			},
		},
		{
			name: "a new configuration reaches a server that does not come up, which may be for the old one", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.Role, v.Local.ConfigRev = ServerStarting, RoleUnknown, 7 },
			want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "a new configuration reaches a server that hangs", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerSilent, 7 }, want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "a server on its way down reads no files", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerDying, 7 },
		},
		{
			name: "a changed setting that takes a restart gets one where nobody is served", view: healthyStandby(), rule: "member.restart_unready",
			with: func(v *View) {
				v.Local.Server, v.Local.Role, v.Local.PendingRestart = ServerStarting, RoleUnknown, true
			}, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a start that may wait for log from nobody begins anew once somebody leads", view: healthyStandby(), rule: "member.restart_unready",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-startGrace-1, "", ""
			},
			want: []Action{StopServer{Fast: true}}, says: "started before a led",
		},
		{
			name: "mostly it only reads its own log", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-startGrace, "", ""
			},
		},
		{
			name: "or gets it from another member", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-time.Hour, "c", urlOf("c")
			},
		},
		{
			name: "a standby that serves waits for its operator", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.PendingRestart = true },
		},
		{
			name: "nothing is restarted in a pause", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.PendingRestart, v.Policy.Pause = ServerStarting, true, true },
		},
		{
			name: "an unknown role: for which role would its files be written?", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Role, v.Local.Signal, v.Local.ConfigRev = RoleUnknown, false, 7 },
		},
		{
			name: "an operator's restart of a synchronous standby", view: syncVoter(), rule: "member.announce_restart",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 3, Asked: testNow}} },
		},
		{
			name: "an operator's restart of a synchronous standby that is let go too late", view: syncVoter(), rule: "member.restart_command",
			with: func(v *View) {
				v.Commands = []Command{{Kind: CommandRestart, ID: 3, Asked: testNow - 2*v.Policy.LoopWait}}
			},
			want: []Action{RestartServer{Command: 3}},
		},
		{
			name: "an operator's restart", view: healthyStandby(), rule: "member.restart_command",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} }, want: []Action{RestartServer{Command: 7}},
		},
		{
			name: "a logical slot comes with a restart", view: healthyStandby(), rule: "member.copy_slots",
			with: func(v *View) { v.Local.SlotsLackSince = v.Now - 2*slotTurn }, want: []Action{RestartServer{}},
		},
		{
			name: "which waits for the end of a pause", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.SlotsLackSince, v.Policy.Pause = v.Now-2*slotTurn, true },
		},
		{
			name: "and for the standby before this one", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Self.Name, v.Local.SlotsLackSince = "c", v.Now },
		},
		{
			name: "but for none that never gets such a slot", view: healthyStandby(), rule: "member.copy_slots", want: []Action{RestartServer{}},
			with: func(v *View) {
				v.Self.Name, v.Local.SlotsLackSince = "c", v.Now
				setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
			},
		},
		{
			name: "the replay waits for larger settings", view: healthyStandby(), rule: "member.restart_for_settings",
			with: func(v *View) { v.Local.Outgrown = "max_connections" }, want: []Action{RestartServer{}},
		},
		{
			name: "the replay waits for larger settings while the cluster is paused", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.Outgrown, v.Policy.Pause = "max_connections", true },
		},
		{
			name: "a new leader is followed", view: healthyStandby(), rule: "member.follow", with: func(v *View) { v.Local.Upstream = "c" },
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "a leader that moved is followed", view: healthyStandby(), rule: "member.follow", with: func(v *View) { v.Local.UpstreamConnURL = "postgres://old" },
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "the member named by replicatefrom is not followed back to an older timeline", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				v.Local.Timeline++
				setMember(v, "a", func(m *Member) { m.Timeline = v.Local.Timeline })
			},
		},
		{
			name: "the member named by replicatefrom is followed", view: healthyStandby(), rule: "member.follow",
			with: func(v *View) { v.Self.Tags.ReplicateFrom = "c" }, want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}},
		},
		{
			name: "a source stays when the leader has no address (row H-090)", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { setMember(v, "a", func(m *Member) { m.ConnURL = "" }) },
		},
		{
			name: "a running standby that went its own way is rewound", view: healthyStandby(), rule: "member.diverged", trouble: true,
			with: quiet(func(v *View) { v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev }),
			want: []Action{Rewind{Source: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "a paused standby that went its own way is left alone", view: healthyStandby(), rule: "member.not_streaming",
			with: quiet(func(v *View) {
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev
				v.Policy.Pause = true
			}),
		},
		{
			name: "a running standby whose directory vanished is not rewound", view: healthyStandby(), rule: "member.not_streaming",
			with: quiet(func(v *View) {
				v.Local.Data, v.Local.Divergence, v.Local.DivergenceFor = DataEmpty, DivergenceRewind, leaderRev
			}),
		},
		{
			name: "without a stream for a while the histories are compared", view: healthyStandby(), rule: "member.compare_running", trouble: true,
			with: quiet(func(v *View) { v.Local.StreamingLostAt = testNow - 3*time.Second }), want: []Action{CompareHistory{Leader: "a"}},
		},
		{name: "a short gap in the stream is waited out", view: healthyStandby(), rule: "member.not_streaming", with: quiet(nil), wake: time.Second},
		{
			name: "a long gap that is no matter of history is told", view: healthyStandby(), rule: "member.not_streaming", trouble: true,
			with: quiet(func(v *View) {
				v.Local.StreamingLostAt = testNow - time.Minute
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceNone, leaderRev
				v.Results = []JobResult{{Kind: JobCompare, At: testNow - 20*time.Second}}
			}),
		},
		{
			name: "one that lasts is compared again: the leader may have removed the log that is needed next", view: healthyStandby(), rule: "member.compare_running", trouble: true,
			with: quiet(func(v *View) {
				v.Local.StreamingLostAt = testNow - time.Minute
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceNone, leaderRev
				v.Results = []JobResult{{Kind: JobCompare, At: testNow - 31*time.Second}}
			}),
			want: []Action{CompareHistory{Leader: "a"}},
		},
		{name: "a switchover names this member", view: healthyStandby(), rule: "member.offer", with: named(nil), want: offers},
		{
			name: "an offer for an older leader key is made again", view: healthyStandby(), rule: "member.offer", want: offers,
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev - 1, ModRevision: 92}}
			}),
		},
		{
			name: "an offer of a lease that is gone is made again", view: healthyStandby(), rule: "member.offer", want: offers,
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: 99, For: leaderRev, ModRevision: 92}}
			}),
		},
		{
			name: "an offer that stands is not repeated", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev, ModRevision: 92}}
			}),
		},
		{
			name: "no offer before the time has come", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) { v.Store.Cluster.Failover.ScheduledAt = testWall.Add(time.Minute) }),
		},
		{
			name: "no offer by a member whose fencer is silent", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) { v.Fencer = Fencer{} }),
		},
		{
			name: "an offer left over is withdrawn", view: healthyStandby(), rule: "member.withdraw_offer",
			with: func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev, ModRevision: 92}}
			},
			want: []Action{WithdrawOffer{Revision: 92}},
		},
		{
			name: "a member that streams from nobody by its tag is steady", view: healthyStandby(), rule: "member.steady",
			with: quiet(func(v *View) { v.Self.Tags.NoStream = true }),
		},
	}
}

func TestAMemberWhoseServerIsAboutToStopSignsOff(t *testing.T) {
	restart := []Command{{Kind: CommandRestart, ID: 3}}
	for _, tc := range []struct {
		name string
		view View
		with func(*View)
		want bool
	}{
		{"a standby", healthyStandby(), func(*View) {}, false},
		{"a standby that stops", healthyStandby(), func(v *View) { v.Stopping = true }, true},
		{"a standby that is to be restarted", healthyStandby(), func(v *View) { v.Commands = restart }, true},
		{"a standby that is being restarted", healthyStandby(), func(v *View) { v.Job.Kind = JobRestart }, true},
		{"a leader that stops", healthyLeader(), func(v *View) { v.Stopping = true }, false},
		{"a leader that is to be restarted", healthyLeader(), func(v *View) { v.Commands = restart }, false},
	} {
		tc.with(&tc.view)
		if got := LeavingOn(&tc.view); got != tc.want {
			t.Errorf("%s: %t", tc.name, got)
		}
	}
}
