package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func cloneOf(name string) Clone { return Clone{Source: name, ConnURL: urlOf(name)} }

func memberDataRows() []row {
	primary := func(v *View) { v.Local.Role, v.Local.Signal = pgstate.RolePrimary, false }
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
		{name: "a primary while another member leads", view: healthyStandby(), rule: "member.demote", problem: true, with: primary, want: demote},
		{
			name: "an unresponsive primary while another member leads", view: healthyStandby(), rule: "member.demote",
			problem: true, want: demote,
			with: func(v *View) { primary(v); v.Local.Server = ServerUnresponsive },
		},
		{
			name: "a starting primary while another member leads", view: healthyStandby(), rule: "member.demote",
			problem: true, want: demote,
			with: func(v *View) { primary(v); v.Local.Server = ServerStarting },
		},
		{
			name: "a key that has outlived this member's leader lease", view: abandonedKey(),
			rule: "member.release_abandoned_key", problem: true,
			want: []Action{ReleaseAbandonedKey{Key: abandonedKey().Store.Cluster.Leader}},
		},
		{
			name: "an unowned key with this member's name allows only reads", view: downStandby(),
			rule: "member.unowned_leader_key", problem: true,
			with: func(v *View) { v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: 99} },
			want: []Action{StartStandby{}},
		},
		{
			name: "an unowned key with this member's name demotes a primary (hazard 8)", view: healthyStandby(),
			rule: "member.demote", problem: true,
			with: func(v *View) {
				primary(v)
				v.Store.Cluster.Leader = Leader{Present: true, Name: "b", ModRevision: 95, Lease: 99}
			},
			want: demote,
		},
		{
			name: "an unreadable directory is left untouched", view: downStandby(), rule: "member.data_unreadable",
			problem:  true,
			with:     func(v *View) { v.Local.Data, v.Local.DataDetail = DataUnreadable, "permission denied" },
			contains: "permission denied",
		},
		{
			name: "a directory with foreign files is left untouched", view: downStandby(), rule: "member.data_foreign",
			problem: true,
			with:    func(v *View) { v.Local.Data = DataForeign },
		},
		{name: "an empty directory is filled", view: downStandby(), rule: "member.clone", with: empty(nil), want: []Action{cloneOf("a")}},
		{
			name: "an unfinished clone is restarted", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Local.Data = DataPartial }),
			want: []Action{Clone{Source: "a", ConnURL: urlOf("a"), Partial: true}}, contains: "unfinished",
		},
		{
			name: "an empty directory is filled from the member named by replicatefrom", view: downStandby(),
			rule: "member.clone",
			with: empty(func(v *View) { v.Self.Tags.ReplicateFrom = "c" }), want: []Action{cloneOf("c")},
		},
		{
			name: "an empty directory is cloned from the leader if the replicatefrom member is down",
			view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				setMember(v, "c", func(m *Member) { m.State = StateStopped })
			}),
			want: []Action{cloneOf("a")},
		},
		{
			name: "no clone from any member before the leader is ready", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				setMember(v, "a", func(m *Member) { m.State = StateStarting })
			}),
			contains: "is not ready yet",
		},
		{
			name: "no clone before the bootstrap has finished", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Store.Cluster.Initialize.State = BootstrapRunning }), contains: "bootstrap",
		},
		{
			name: "no clone from a leader without an address", view: downStandby(), rule: "member.clone",
			with:     empty(func(v *View) { setMember(v, "a", func(m *Member) { m.ConnURL = "" }) }),
			contains: "no member is available to clone from",
		},
		{
			name: "a failed clone is retried later", view: downStandby(), rule: "member.clone", problem: true,
			with: empty(func(v *View) { v.Results = []JobResult{failed(JobClone, ClassPeer, 3, time.Second)} }),
			wake: 3 * time.Second,
		},
		{
			name: "a failed clone is retried after the backoff", view: downStandby(), rule: "member.clone",
			with: empty(func(v *View) { v.Results = []JobResult{failed(JobClone, ClassPeer, 2, 2*time.Second)} }),
			want: []Action{cloneOf("a")},
		},
		{
			name: "a paused member does not fill its directory (row H-009)", view: downStandby(),
			rule: "member.pause_down",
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
		{name: "paused, a stopped server is started on request (row H-176)", view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}}, with: func(v *View) {
			v.Policy.Pause, v.Commands = true, []Command{{Kind: CommandRestart, ID: 1}}
		}},
		{
			name: "paused, a leader that handed over restarts as a standby", view: downStandby(),
			rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}},
			with: func(v *View) {
				v.Policy.Pause = true
				v.Local.Signal, v.Local.CleanShutdown = false, pgstate.Yes
				v.Store.Cluster.Release = Release{LeaderRevision: 40, Name: "b", Checkpoint: 100, Timeline: 1, ModRevision: leaderRev}
			},
		},
		{
			name: "paused, a standby stopped after a handover stays down", view: downStandby(), rule: "member.pause_down",
			with: func(v *View) {
				v.Policy.Pause, v.Local.CleanShutdown = true, pgstate.Yes
				v.Store.Cluster.Release = Release{LeaderRevision: 40, Name: "b", Checkpoint: 100, Timeline: 1, ModRevision: leaderRev}
			},
		},
		{name: "reinit on request", view: downStandby(), rule: "member.reinit_command", with: reinit, want: []Action{cloneOf("a")}},
		{
			name: "reinit of a running standby", view: healthyStandby(), rule: "member.reinit_command", with: reinit,
			want: []Action{cloneOf("a")},
		},
		{
			name: "reinit of a standby that never started", view: healthyStandby(), rule: "member.reinit_command",
			want: []Action{cloneOf("a")},
			with: func(v *View) { reinit(v); v.Local.Server, v.Local.Role = ServerStarting, pgstate.RoleUnknown },
		},
		{
			name: "reinit waits until the running server is known not to be a primary", view: healthyStandby(),
			rule: "member.wait_server",
			with: func(v *View) { reinit(v); v.Local.Role, v.Local.Signal = pgstate.RoleUnknown, false },
		},
		{
			name: "reinit while paused (row H-105)", view: downStandby(), rule: "member.reinit_command",
			with: func(v *View) { reinit(v); v.Policy.Pause = true }, want: []Action{cloneOf("a")},
		},
		{
			name: "reinit from the leader despite replicatefrom", view: downStandby(), rule: "member.reinit_command",
			with: func(v *View) { reinit(v); v.Self.Tags.ReplicateFrom = "c"; v.Commands[0].FromLeader = true },
			want: []Action{Clone{Source: "a", ConnURL: urlOf("a"), Upstream: "c", UpstreamConnURL: urlOf("c")}},
		},
		{
			name: "reinit is refused while the leader is not ready", view: downStandby(), rule: "member.reinit_command",
			problem: true,
			with:    func(v *View) { reinit(v); setMember(v, "a", func(m *Member) { m.Role = "replica" }) },
			want:    []Action{RefuseCommand{Command: 4, Why: "the leader is not ready"}},
		},
		{
			name: "reinit from another system is refused", view: downStandby(), rule: "member.reinit_command",
			problem: true,
			with:    func(v *View) { reinit(v); diverged(DivergenceOtherSystem)(v) },
			want:    []Action{RefuseCommand{Command: 4, Why: "the leader has a different system identifier"}},
		},
		{
			name: "a directory that PostgreSQL cannot start from is replaced", view: downStandby(),
			rule: "member.start_bad_data", problem: true,
			with: badData, want: []Action{cloneOf("a")},
		},
		{
			name: "a directory that was never compared with the leader's is not replaced yet", view: downStandby(),
			rule: "member.compare", problem: true,
			with: uncompared(startAttempts - 1), wake: time.Second,
		},
		{
			name: "a directory that cannot be compared is replaced", view: downStandby(), rule: "member.start_bad_data",
			problem: true,
			with:    uncompared(startAttempts), want: []Action{cloneOf("a")},
		},
		{
			name: "diverged data that fails to start is rewound", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with:    func(v *View) { badData(v); diverged(DivergenceRewind)(v) }, want: rewind,
		},
		{
			name: "a directory is not replaced by another system's", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with: func(v *View) {
				badData(v)
				diverged(DivergenceOtherSystem)(v)
				v.Results = append([]JobResult{{Kind: JobCompare, At: testNow - time.Second}}, v.Results...)
			}, contains: "different system identifier", wake: compareInterval,
		},
		{
			name: "an incomplete record needs a restart", view: healthyStandby(), rule: "member.incomplete_record",
			with: diverged(DivergenceIncomplete), want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a paused member asks for that restart", view: healthyStandby(), rule: "member.incomplete_record", problem: true,
			with: func(v *View) { diverged(DivergenceIncomplete)(v); v.Policy.Pause = true },
		},
		{
			name: "an incomplete record needs no rewind", view: downStandby(), rule: "member.start",
			with: diverged(DivergenceIncomplete), want: []Action{StartStandby{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "a system identifier mismatch is checked again", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with:    diverged(DivergenceOtherSystem), want: []Action{CompareHistory{Leader: "a"}}, wake: compareInterval,
		},
		{
			name: "a directory is not replaced because a port is taken", view: downStandby(), rule: "member.start",
			problem: true,
			with:    func(v *View) { known(v); v.Results = []JobResult{failed(JobStart, ClassEnv, 9, time.Second)} },
			wake:    59 * time.Second,
		},
		{
			name: "a directory is not replaced while the leader is not ready", view: downStandby(),
			rule: "member.start_bad_data", problem: true,
			with: func(v *View) { badData(v); setMember(v, "a", func(m *Member) { m.State = StateStarting }) },
		},
		{name: "a diverged server is rewound", view: downStandby(), rule: "member.down_diverged", problem: true, with: diverged(DivergenceRewind), want: rewind},
		{
			name: "a comparison with an older leader key does not count", view: downStandby(), rule: "member.compare",
			with: func(v *View) { diverged(DivergenceRewind)(v); v.Local.DivergenceFor-- },
			want: []Action{CompareHistory{Leader: "a"}},
		},
		{
			name: "no rewind before the leader is ready", view: downStandby(), rule: "member.down_diverged",
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				setMember(v, "a", func(m *Member) { m.Role = "replica" })
			},
		},
		{
			name: "store failures do not count against a rewind", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassStore, 9, 4*time.Second)}
			},
			want: rewind,
		},
		{
			name: "the backoff after store failures is short", view: downStandby(), rule: "member.down_diverged",
			problem: true, wake: 3 * time.Second,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassStore, 9, time.Second)}
			},
		},
		{
			name: "a rewind that failed is tried again later", view: downStandby(), rule: "member.down_diverged",
			problem: true, wake: 500 * time.Millisecond,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassPeer, 1, 500*time.Millisecond)}
			},
		},
		{
			name: "two failed rewinds fall back to a clone", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassData, 2, time.Second)}
			},
			want: []Action{cloneOf("a")},
		},
		{
			name: "a rewind waits for the leader's first checkpoint", view: downStandby(), rule: "member.down_diverged",
			problem: true, wake: 14 * time.Minute,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Local.DivergedAt = v.Now - time.Minute
				setMember(v, "a", func(m *Member) { m.CheckpointAfterPromote = pgstate.No })
			},
		},
		{
			name: "the wait for the leader's checkpoint is bounded", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Local.DivergedAt = v.Now - checkpointTimeout
				setMember(v, "a", func(m *Member) { m.CheckpointAfterPromote = pgstate.No })
			},
			want: rewind,
		},
		{
			name: "a rewind that lacks a privilege falls back to a clone", view: downStandby(),
			rule: "member.down_diverged", problem: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassRefused, 2, time.Second)}
			},
			want: []Action{cloneOf("a")},
		},
		{
			name: "an unreachable source is retried because a clone would need it too", view: downStandby(),
			rule: "member.down_diverged", problem: true,
			with: func(v *View) {
				diverged(DivergenceRewind)(v)
				v.Results = []JobResult{failed(JobRewind, ClassPeer, 9, time.Minute)}
			},
			want: rewind,
		},
		{
			name: "without pg_rewind the data is cloned", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with:    func(v *View) { diverged(DivergenceRewind)(v); v.Policy.UseRewind = false },
			want:    []Action{cloneOf("a")},
		},
		{
			name: "data that cannot be rewound is cloned", view: downStandby(), rule: "member.down_diverged",
			problem: true,
			with:    diverged(DivergenceClone), want: []Action{cloneOf("a")},
		},
		{name: "a server that is down is compared with the leader first", view: downStandby(), rule: "member.compare", want: []Action{CompareHistory{Leader: "a"}}},
		{
			name: "a standby starts while the leader is being promoted", view: downStandby(), rule: "member.compare",
			with: func(v *View) { setMember(v, "a", func(m *Member) { m.Role = "replica" }) },
			want: []Action{StartStandby{}},
		},
		{
			name: "a former primary waits while the leader is being promoted", view: downStandby(),
			rule: "member.compare",
			with: func(v *View) {
				v.Local.Signal = false
				setMember(v, "a", func(m *Member) { m.Role = "replica" })
			},
		},
		{
			name: "a failed comparison is retried later", view: downStandby(), rule: "member.compare", problem: true,
			with: func(v *View) { v.Results = []JobResult{failed(JobCompare, ClassPeer, 1, 0)} }, wake: time.Second,
		},
		{
			name: "failing comparisons do not keep the server down indefinitely", view: downStandby(),
			rule: "member.start",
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
			name: "starting", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server = ServerStarting }, wake: time.Second,
		},
		{
			name: "a manually written leader key is deleted", view: healthyStandby(), rule: "store.key_without_lease",
			problem: true,
			with:    func(v *View) { v.Store.Cluster.Leader.Lease = 0 },
			want:    []Action{DeleteUnleasedKey{Name: "a", Revision: leaderRev}},
		},
		{
			name: "a manually written leader key is kept while paused", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Store.Cluster.Leader.Lease, v.Policy.Pause = 0, true },
		},
		{
			name: "a leader without an address leaves a standby without an upstream", view: healthyStandby(),
			rule: "member.unfollow", want: []Action{Follow{}},
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Store.Cluster.Members = v.Store.Cluster.Members[:2]
			},
		},
		{
			name: "an uncompared former leader is not used as a cascading upstream", view: healthyStandby(),
			rule: "member.follow", want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}},
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Self.Tags.ReplicateFrom, v.Store.PreviousLeader = "a", "a"
				setMember(v, "a", func(m *Member) { m.Role, m.ReplicationState = "replica", "" })
			},
		},
		{
			name: "a former leader that follows the new one is a valid upstream", view: healthyStandby(),
			rule: "member.steady",
			with: func(v *View) {
				v.Store.Cluster.Leader = Leader{Present: true, Name: "c", ModRevision: leaderRev + 40, Lease: leaseOf("c")}
				v.Self.Tags.ReplicateFrom, v.Store.PreviousLeader = "a", "a"
				setMember(v, "a", func(m *Member) { m.Role, m.ReplicationState = "replica", "streaming" })
			},
		},
		{
			name: "a new configuration is applied to a server that fails to finish starting", view: healthyStandby(),
			rule: "member.wait_server",
			with: func(v *View) {
				v.Local.Server, v.Local.Role, v.Local.ConfigRev = ServerStarting, pgstate.RoleUnknown, 7
			},
			want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "a standby that has just stopped responding is no problem yet", view: healthyStandby(),
			rule: "member.wait_server", wake: time.Second,
			with: func(v *View) { v.Local.Server, v.Local.Since = ServerUnresponsive, v.Now-unresponsiveGrace },
		},
		{
			name: "a new configuration is applied to an unresponsive server", view: healthyStandby(),
			rule: "member.wait_server", problem: true,
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerUnresponsive, 7 },
			want: []Action{ApplyConfig{}}, also: []RuleID{"reconcile.config"},
		},
		{
			name: "a dying server is not reloaded", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.ConfigRev = ServerDying, 7 },
		},
		{
			name: "a pending restart is performed if the server accepts no connections", view: healthyStandby(),
			rule: "member.restart_unready",
			with: func(v *View) {
				v.Local.Server, v.Local.Role, v.Local.PendingRestart = ServerStarting, pgstate.RoleUnknown, true
			}, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "a start without an upstream is restarted once there is a leader", view: healthyStandby(),
			rule: "member.restart_unready",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-startGrace-1, "", ""
			},
			want: []Action{StopServer{Fast: true}}, contains: "started before a became the leader",
		},
		{
			name: "a start within the grace period continues", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-startGrace, "", ""
			},
		},
		{
			name: "a start with a running upstream continues", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) {
				v.Local.Server, v.Local.Since, v.Local.Upstream, v.Local.UpstreamConnURL = ServerStarting, testNow-time.Hour, "c", urlOf("c")
			},
		},
		{
			name: "a running standby leaves a pending restart to the operator", view: healthyStandby(),
			rule: "member.steady",
			with: func(v *View) { v.Local.PendingRestart = true },
		},
		{
			name: "no restart while paused", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Server, v.Local.PendingRestart, v.Policy.Pause = ServerStarting, true, true },
		},
		{
			name: "no configuration is written for an unknown role", view: healthyStandby(), rule: "member.wait_server",
			with: func(v *View) { v.Local.Role, v.Local.Signal, v.Local.ConfigRev = pgstate.RoleUnknown, false, 7 },
		},
		{
			name: "an operator's restart of a synchronous standby", view: syncVoter(), rule: "member.announce_restart",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 3, RequestedAt: testNow}} },
		},
		{
			name: "a synchronous standby restarts when its removal times out", view: syncVoter(),
			rule: "member.restart_command",
			with: func(v *View) {
				v.Commands = []Command{{Kind: CommandRestart, ID: 3, RequestedAt: testNow - 2*v.Policy.LoopWait}}
			},
			want: []Action{RestartServer{Command: 3}},
		},
		{
			name: "an operator's restart", view: healthyStandby(), rule: "member.restart_command",
			with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 7}} },
			want: []Action{RestartServer{Command: 7}},
		},
		{
			name: "a logical slot is copied by a restart", view: healthyStandby(), rule: "member.copy_slots",
			with: func(v *View) { v.Local.SlotsMissingSince = v.Now - 2*slotTurn }, want: []Action{RestartServer{}},
		},
		{
			name: "a slot restart waits for the removal from the synchronous set", rule: "member.announce_copy",
			view: keepingSlots(synchronous(healthyStandby())),
			with: func(v *View) {
				v.Local.SlotsMissingSince, v.Local.SlotsKnown = v.Now-2*slotTurn, false
				setMember(v, "c", func(m *Member) { m.ReplicationState = "streaming" })
			},
		},
		{
			name: "the only voter does not rely on another standby's member key", rule: "member.announce_copy",
			view: keepingSlots(synchronous(healthyStandby())),
			with: func(v *View) {
				v.Local.SlotsMissingSince, v.Local.SlotsKnown, v.Policy.Sync.Strict = v.Now-2*slotTurn, false, true
				setMember(v, "c", func(m *Member) { m.ReplicationState = "streaming" })
				publish(v, syncOf(setOf(1, "b")))
			},
		},
		{
			name: "a slot restart waits for the end of a pause", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Local.SlotsMissingSince, v.Policy.Pause = v.Now-2*slotTurn, true },
		},
		{
			name: "a slot restart waits for the previous standby", view: healthyStandby(), rule: "member.steady",
			with: func(v *View) { v.Self.Name, v.Local.SlotsMissingSince = "c", v.Now },
		},
		{
			name: "a slot restart does not wait for a standby that gets no slots", view: healthyStandby(),
			rule: "member.copy_slots", want: []Action{RestartServer{}},
			with: func(v *View) {
				v.Self.Name, v.Local.SlotsMissingSince = "c", v.Now
				setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
			},
		},
		{
			name: "replay is paused for insufficient settings", view: healthyStandby(),
			rule: "member.restart_for_settings",
			with: func(v *View) { v.Local.InsufficientSettings = "max_connections" }, want: []Action{RestartServer{}},
		},
		{
			name: "replay is paused for insufficient settings while the cluster is paused", view: healthyStandby(),
			rule: "member.steady",
			with: func(v *View) { v.Local.InsufficientSettings, v.Policy.Pause = "max_connections", true },
		},
		{
			name: "a new leader is followed", view: healthyStandby(), rule: "member.follow",
			with: func(v *View) { v.Local.Upstream = "c" },
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "a leader with a new address is followed", view: healthyStandby(), rule: "member.follow",
			with: func(v *View) { v.Local.UpstreamConnURL = "postgres://old" },
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "the member named by replicatefrom is not followed back to an older timeline", view: healthyStandby(),
			rule: "member.steady",
			with: func(v *View) {
				v.Self.Tags.ReplicateFrom = "c"
				v.Local.Timeline++
				setMember(v, "a", func(m *Member) { m.Timeline = v.Local.Timeline })
			},
		},
		{
			name: "the member named by replicatefrom is followed", view: healthyStandby(), rule: "member.follow",
			with: func(v *View) { v.Self.Tags.ReplicateFrom = "c" },
			want: []Action{Follow{Upstream: "c", ConnURL: urlOf("c")}},
		},
		{
			name: "the upstream is kept if the leader has no address (row H-090)", view: healthyStandby(),
			rule: "member.steady",
			with: func(v *View) { setMember(v, "a", func(m *Member) { m.ConnURL = "" }) },
		},
		{
			name: "a diverged running standby is rewound", view: healthyStandby(), rule: "member.diverged", problem: true,
			with: quiet(func(v *View) { v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev }),
			want: []Action{Rewind{Source: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "a paused diverged standby is left untouched", view: healthyStandby(), rule: "member.not_streaming",
			with: quiet(func(v *View) {
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev
				v.Policy.Pause = true
			}),
		},
		{
			name: "a running standby whose directory vanished is not rewound", view: healthyStandby(),
			rule: "member.not_streaming",
			with: quiet(func(v *View) {
				v.Local.Data, v.Local.Divergence, v.Local.DivergenceFor = DataEmpty, DivergenceRewind, leaderRev
			}),
		},
		{
			name: "histories are compared after a while without streaming", view: healthyStandby(),
			rule: "member.compare_running", problem: true,
			with: quiet(func(v *View) { v.Local.StreamingLostAt = testNow - 3*time.Second }),
			want: []Action{CompareHistory{Leader: "a"}},
		},
		{name: "a short interruption of streaming is tolerated", view: healthyStandby(), rule: "member.not_streaming", with: quiet(nil), wake: time.Second},
		{
			name: "a long interruption without divergence is reported", view: healthyStandby(),
			rule: "member.not_streaming", problem: true,
			with: quiet(func(v *View) {
				v.Local.StreamingLostAt = testNow - time.Minute
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceNone, leaderRev
				v.Results = []JobResult{{Kind: JobCompare, At: testNow - 20*time.Second}}
			}),
		},
		{
			name: "a lasting interruption is compared again in case the leader removed WAL", view: healthyStandby(),
			rule: "member.compare_running", problem: true,
			with: quiet(func(v *View) {
				v.Local.StreamingLostAt = testNow - time.Minute
				v.Local.Divergence, v.Local.DivergenceFor = DivergenceNone, leaderRev
				v.Results = []JobResult{{Kind: JobCompare, At: testNow - 31*time.Second}}
			}),
			want: []Action{CompareHistory{Leader: "a"}},
		},
		{name: "a switchover names this member", view: healthyStandby(), rule: "member.offer", with: named(nil), want: offers},
		{
			name: "an offer for an older leader key is renewed", view: healthyStandby(), rule: "member.offer",
			want: offers,
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev - 1, ModRevision: 92}}
			}),
		},
		{
			name: "an offer of an expired lease is renewed", view: healthyStandby(), rule: "member.offer", want: offers,
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: 99, For: leaderRev, ModRevision: 92}}
			}),
		},
		{
			name: "a valid offer is not repeated", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev, ModRevision: 92}}
			}),
		},
		{
			name: "no offer before the scheduled time", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) { v.Store.Cluster.Failover.ScheduledAt = testWall.Add(time.Minute) }),
		},
		{
			name: "no offer by a member whose fencer is unresponsive", view: healthyStandby(), rule: "member.steady",
			with: named(func(v *View) { v.Fencer = Fencer{} }),
		},
		{
			name: "an obsolete offer is withdrawn", view: healthyStandby(), rule: "member.withdraw_offer",
			with: func(v *View) {
				v.Store.Cluster.Offers = []Offer{{Name: "b", Lease: leaseOf("b"), For: leaderRev, ModRevision: 92}}
			},
			want: []Action{WithdrawOffer{Revision: 92}},
		},
		{
			name: "a member tagged nostream is steady", view: healthyStandby(), rule: "member.steady",
			with: quiet(func(v *View) { v.Self.Tags.NoStream = true }),
		},
	}
}

func TestLeaving_StandbyAboutToStop(t *testing.T) {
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
		if got := Leaving(&tc.view); got != tc.want {
			t.Errorf("%s: %t", tc.name, got)
		}
	}
}
