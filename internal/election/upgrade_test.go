package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

const (
	upgradeID = 9
	newSystem = "7000000000000000002"
)

func inPhase(v View, phase UpgradePhase) View {
	c := &v.Store.Cluster
	c.Upgrade = Upgrade{
		ID: upgradeID, Member: "a", Phase: phase, From: 15, To: 18, OldSystemID: testSystem, Timeline: 1, ModRevision: 90,
	}
	if phase == UpgradeCommitted {
		c.Upgrade.NewSystemID, c.Initialize.SystemID = newSystem, newSystem
	}
	return v
}

// converted returns the View of the leader a after it has converted its data.
func converted(phase UpgradePhase) View {
	v := inPhase(healthyLeader(), phase)
	v.Local = Local{Data: DataForeign, Server: ServerDown, Upgrade: LocalUpgrade{ID: upgradeID, SystemID: newSystem}}
	return v
}

// outdatedStandby returns the View of the stopped standby b after a has been promoted on the new version. c is outdated too.
func outdatedStandby() View {
	v := inPhase(downStandby(), UpgradeCommitted)
	setMember(&v, "a", func(m *Member) { m.Timeline = 2 })
	setMember(&v, "c", func(m *Member) { m.State, m.ReplicationState = StateOutdated, "" })
	return v
}

func upgradeRows() []row {
	fail := func(why string) []Action { return []Action{FailUpgrade{Why: why}} }
	return append(reuseRows(), []row{
		{name: "requested", rule: "upgrade.begin", view: inPhase(healthyLeader(), UpgradeRequested), want: []Action{ConvertData{}}},
		{
			name: "upgrade interrupted before the record", rule: "leader.steady", view: inPhase(healthyLeader(), UpgradeRunning),
			also: []RuleID{"reconcile.upgrade_failed"}, want: fail("the agent on a stopped before the data was converted"),
		},
		{
			name: "canceled", rule: "job.upgrade_ended", view: converted(UpgradeFailed),
			with: func(v *View) { v.Job = Job{Kind: JobUpgrade, For: upgradeID} }, want: []Action{CancelJob{Why: "upgrade ended"}},
		},
		{name: "converted", rule: "upgrade.commit", view: converted(UpgradeRunning), want: []Action{CommitUpgrade{}}},
		{
			name: "converted after the lease was lost", rule: "upgrade.fail", view: converted(UpgradeRunning), problem: true,
			with: func(v *View) { v.LeaderLease, v.Store.Cluster.Leader = LeaderLease{}, Leader{} },
			want: fail("a is no longer the leader"), wake: raceRetry,
		},
		{name: "failed", rule: "upgrade.end", view: converted(UpgradeFailed), want: []Action{EndUpgrade{}}},
		{name: "committed", rule: "upgrade.end", view: converted(UpgradeCommitted), want: []Action{EndUpgrade{Install: true}}},
		{
			name: "only copy", rule: "upgrade.acquire", view: inPhase(vacant(), UpgradeCommitted), wake: raceRetry,
			with: func(v *View) {
				c := &v.Store.Cluster
				c.Upgrade.Member, c.Upgrade.Timeline, c.LeaderEpoch.Holder, v.Local.SystemID = "b", 3, "b", newSystem
				setProbe(v, "c", func(p *Probe) { p.Timeline = 1; p.LSN = 900 })
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 4, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "old version stays out of the race", rule: "upgrade.stop_outdated", view: inPhase(vacant(), UpgradeCommitted),
			want: []Action{StopServer{Fast: true}},
		},
		{name: "first turn", rule: "upgrade.rebuild", view: outdatedStandby(), want: []Action{Clone{Source: "a", ConnURL: urlOf("a")}}},
		{
			name: "missed the end of its restore", rule: "upgrade.rebuild", view: outdatedStandby(),
			with: func(v *View) { v.Local.Restore.ID = 1 }, want: []Action{EndRestore{Stop: true}},
		},
		{
			name: "keeps its restore record during a pause", rule: "upgrade.rebuild", view: outdatedStandby(),
			with: func(v *View) { v.Local.Restore.ID, v.Policy.Pause = 1, true }, contains: "pghactl resume",
		},
		{
			name: "another standby is being cloned", rule: "upgrade.rebuild", view: outdatedStandby(), wake: time.Second,
			with: func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateCreating }) }, contains: "c streaming",
		},
	}...)
}

var auxiliaryTags = Tags{NoFailover: true, NoSync: true}

func TestRebuiltBefore_AuxiliaryMembersComeLast(t *testing.T) {
	for _, c := range []struct {
		self            string
		ownTags, others Tags
		state           MemberState
		want            string
	}{
		{"d", Tags{}, Tags{}, StateOutdated, "c"},
		{"d", Tags{}, auxiliaryTags, StateOutdated, ""},
		{"d", Tags{}, auxiliaryTags, StateRunning, ""},
		{"d", auxiliaryTags, auxiliaryTags, StateOutdated, "c"},
		{"b", auxiliaryTags, auxiliaryTags, StateOutdated, ""},
		{"b", auxiliaryTags, Tags{}, StateOutdated, "c"},
	} {
		v := outdatedStandby()
		v.Self.Name, v.Self.Tags = c.self, c.ownTags
		setMember(&v, "b", func(m *Member) { m.Name = c.self })
		setMember(&v, "c", func(m *Member) { m.Tags, m.State, m.Timeline = c.others, c.state, 1 })
		if got := rebuiltBefore(&v); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestOutdatedDataRedundant_NeedsSecondCopy(t *testing.T) {
	other := func(change func(*Member)) func(*View) { return func(v *View) { setMember(v, "c", change) } }
	streaming := func(tl pgstate.Timeline) func(*View) {
		return other(func(m *Member) { m.State, m.ReplicationState, m.Timeline = StateRunning, "streaming", tl })
	}
	for _, c := range []struct {
		name   string
		change func(*View)
		want   bool
	}{
		{"a later member keeps the old version", func(*View) {}, true},
		{"a standby streams the new version", streaming(2), true},
		{"its key predates the commit", streaming(1), false},
		{"this member has the last turn", func(v *View) { v.Self.Name = "d" }, false},
		{"the other member is being cloned", other(func(m *Member) { m.State = StateCreating }), false},
		{"a report-only member keeps the old version", func(v *View) {
			v.Self.Name = "d"
			setMember(v, "c", func(m *Member) { m.Tags = auxiliaryTags })
		}, true},
		{"this member is delayed, and so is the last", func(v *View) { v.Self.Tags = auxiliaryTags }, false},
		{"a former primary may have its own commits", func(v *View) { v.Local.Signal = false }, false},
		{"another cluster's data", func(v *View) { v.Local.SystemID = "7000000000000000003" }, false},
	} {
		v := outdatedStandby()
		setMember(&v, "b", func(m *Member) { m.State = StateOutdated })
		if c.change(&v); OutdatedDataRedundant(&v) != c.want {
			t.Errorf("%s: got %t, want %t", c.name, !c.want, c.want)
		}
	}
}

func TestGuard_RejectsUnsafeUpgrades(t *testing.T) {
	unverified := converted(UpgradeRunning)
	unverified.Local.Upgrade.SystemID = ""
	for _, c := range []struct {
		name   string
		view   View
		action Action
		want   string
	}{
		{"not requested", healthyLeader(), ConvertData{}, "no upgrade of this data"},
		{"unverified data", unverified, CommitUpgrade{}, "no verified data"},
		{"commit after a failure", converted(UpgradeFailed), CommitUpgrade{}, "refusing to commit"},
		{"start before the commit", converted(UpgradeRunning), StartPrimary{}, "belongs to an upgrade"},
		{"old data deleted early", converted(UpgradeRunning), EndUpgrade{Install: true}, "not committed"},
		{"commit may be in flight", converted(UpgradeRunning), EndUpgrade{}, "may still be"},
		{"new data deleted", converted(UpgradeCommitted), EndUpgrade{}, "is committed"},
		{"old version elected", inPhase(vacant(), UpgradeCommitted), AcquireLeader{}, "previous version"},
		{"old version votes", inPhase(vacant(), UpgradeCommitted), CastVote{}, "previous version"},
		{"clone without a leader", inPhase(vacant(), UpgradeCommitted), Clone{Source: "a"}, "no other member"},
	} {
		if got := Violation(c.view, Plan{Actions: []Action{c.action}}); !strings.Contains(got, c.want) {
			t.Errorf("%s: got violation %q, want it to contain %q", c.name, got, c.want)
		}
	}
}

// atShutdownCheckpoint returns the View of an outdated standby that may reuse its files.
func atShutdownCheckpoint() View {
	v := outdatedStandby()
	u, l := &v.Store.Cluster.Upgrade, &v.Local
	u.Checkpoint, u.End, u.CommittedAt = 80, 100, v.Wall.Unix()
	l.Checkpoint, l.LSN, l.CleanShutdown = 80, 100, pgstate.Yes
	return v
}

func reuseRows() []row {
	clone, stop := []Action{Clone{Source: "a", ConnURL: urlOf("a")}}, []Action{StopServer{Fast: true}}
	running := func(v *View) { v.Local.Server, v.Local.Role = ServerRunning, pgstate.RoleStandby }
	mismatch := func(v *View) { v.Local.Reuse = LocalReuse{Unverified: true, Mismatch: "page 3"} }
	return []row{
		{name: "reuse", rule: "upgrade.rebuild", view: atShutdownCheckpoint(), want: []Action{ReuseData{Source: "a"}}},
		{
			name: "reuse refused", rule: "upgrade.rebuild", view: atShutdownCheckpoint(), want: clone,
			with: func(v *View) { v.Local.Reuse.Refused = upgradeID },
		},
		{
			name: "reuse keeps failing", rule: "upgrade.rebuild", view: atShutdownCheckpoint(), want: clone,
			with: func(v *View) {
				v.Results = Results{{Kind: JobReuse, For: upgradeID, Err: "x", Failures: reuseAttempts}}
			},
		},
		{
			name: "reuse interrupted", rule: "upgrade.end", view: atShutdownCheckpoint(), want: []Action{EndUpgrade{}},
			with: func(v *View) { v.Local.Upgrade = LocalUpgrade{ID: upgradeID, Standby: true} },
		},
		{
			name: "reuse assembled", rule: "upgrade.end", view: atShutdownCheckpoint(), want: []Action{EndUpgrade{Install: true}},
			with: func(v *View) { v.Local.Upgrade = LocalUpgrade{ID: upgradeID, Standby: true, SystemID: newSystem} },
		},
		{
			name: "replay lags", rule: "upgrade.finish_replay", view: atShutdownCheckpoint(), wake: time.Second,
			with: func(v *View) { running(v); v.Local.ReplayLag = 20 },
		},
		{
			name: "replay lags too long", rule: "upgrade.stop_outdated", view: atShutdownCheckpoint(), want: stop,
			with: func(v *View) { running(v); v.Local.ReplayLag, v.Wall = 20, v.Wall.Add(finalReplayTimeout) },
		},
		{
			name: "mismatch while running", rule: "member.reuse_mismatch", view: downStandby(), problem: true, want: stop,
			with: func(v *View) { running(v); mismatch(v) },
		},
		{name: "mismatch", rule: "member.reuse_mismatch", view: downStandby(), problem: true, with: mismatch, want: clone},
		{
			name: "unverified clonefrom member", rule: "member.reuse_mismatch", view: downStandby(), problem: true, want: clone,
			with: func(v *View) {
				mismatch(v)
				setMember(v, "c", func(m *Member) { m.Tags.CloneFrom, m.Degraded = true, DegradedUnverified })
				v.Store.Cluster.Members = append(v.Store.Cluster.Members, testMember("d", "replica"))
			},
		},
	}
}

func TestReuse_RuleAndGuardNeedProof(t *testing.T) {
	for name, change := range map[string]func(*View){
		"earlier restartpoint": func(v *View) { v.Local.Checkpoint = 40 },
		"later WAL":            func(v *View) { v.Local.LSN = 120 },
		"other timeline":       func(v *View) { v.Local.Timeline = 2 },
		"crashed":              func(v *View) { v.Local.CleanShutdown = pgstate.No },
		"former primary":       func(v *View) { v.Local.Signal = false },
		"no image":             func(v *View) { v.Store.Cluster.Upgrade.Checkpoint, v.Local.Checkpoint = 0, 0 },
		"other leader":         func(v *View) { v.Store.Cluster.Upgrade.Member = "c" },
		"reverted":             func(v *View) { v.Store.Cluster.Upgrade.Reverted = true },
		"kept":                 func(v *View) { v.Store.Cluster.Upgrade.Kept = "b" },
		"only standby":         func(v *View) { v.Store.Cluster.Members = v.Store.Cluster.Members[:2] },
		"other is converting":  func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateUpgrading }) },
	} {
		v, reuse := atShutdownCheckpoint(), ReuseData{Source: "a"}
		change(&v)
		if p := Decide(v); p.Rule == ruleRefused || len(p.Actions) > 0 && p.Actions[0] == Action(reuse) {
			t.Errorf("%s: rule %s: %s", name, p.Rule, p.Reason)
		}
		if Violation(v, Plan{Actions: []Action{reuse}}) == "" {
			t.Errorf("%s: the guard allows the reuse", name)
		}
	}
}

func TestReuse_Eligibility(t *testing.T) {
	for _, c := range []struct {
		timeline                          pgstate.Timeline
		leader, mismatch, candidate, want string
	}{
		{timeline: 2},
		{timeline: 2, leader: "present", want: "not verified yet"},
		{timeline: 2, leader: "recovering", want: "not verified yet"},
		{timeline: 2, leader: "recovering too long"},
		{timeline: 2, leader: "present", candidate: "b"},
		{timeline: 1, want: "has not received any WAL"},
		{timeline: 2, mismatch: "page 3", want: "failed verification"},
		{timeline: 2, mismatch: "page 3", candidate: "b"},
	} {
		v := inPhase(vacant(), UpgradeCommitted)
		v.Local.SystemID, v.Local.Timeline, v.Store.Cluster.Failover.Candidate = newSystem, c.timeline, c.candidate
		v.Local.Reuse = LocalReuse{Unverified: true, Mismatch: c.mismatch}
		cl := &v.Store.Cluster
		cl.Leader.Present, cl.LeaderEpoch.Holder, v.Store.Vacancy.Since = c.leader == "present", "a", v.Now
		if cl.Members = []Member{testMember("b", "replica")}; c.leader != "" {
			cl.Members = []Member{testMember("a", "primary"), testMember("b", "replica")}
		}
		if c.leader == "recovering too long" {
			v.Now += v.Policy.TTL
		}
		if got := cannotLead(&v); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestClone_RuleAndGuardKeepLastStandby(t *testing.T) {
	mismatch := func(v *View) { v.Local.Reuse = LocalReuse{Unverified: true, Mismatch: "page 3"} }
	badData := func(v *View) {
		v.Results = Results{{Kind: JobStart, Err: "bad page", Class: ClassData, Failures: 2, At: v.Now - time.Minute}}
		v.Local.Divergence, v.Local.DivergenceFor = DivergenceNone, v.Store.Cluster.Leader.ModRevision
	}
	for name, c := range map[string]struct {
		fault func(*View)
		other Member
		clone bool
	}{
		"mismatch, the other streams":       {mismatch, Member{State: StateRunning}, true},
		"mismatch, the other is unverified": {mismatch, Member{State: StateRunning, Degraded: DegradedUnverified}, false},
		"mismatch, the other is down":       {mismatch, Member{State: StateStopped}, false},
		"bad data, the other is down":       {badData, Member{State: StateStopped}, true},
		"bad data, the other is cloned":     {badData, Member{State: StateCreating}, true},
	} {
		v, clone := downStandby(), Clone{Source: "a", ConnURL: urlOf("a")}
		c.fault(&v)
		setMember(&v, "c", func(m *Member) { m.State, m.Degraded = c.other.State, c.other.Degraded })
		p := Decide(v)
		if cloned := len(p.Actions) > 0 && p.Actions[0] == Action(clone); p.Rule == ruleRefused || cloned != c.clone {
			t.Errorf("%s: rule %s: %s", name, p.Rule, p.Reason)
		}
		if why := Violation(v, Plan{Actions: []Action{clone}}); (why == "") != c.clone {
			t.Errorf("%s: the guard returns %q", name, why)
		}
	}
}

// keeping returns v after an upgrade in which b was kept.
func keeping(v View, phase RevertPhase) View {
	v = inPhase(v, UpgradeCommitted)
	c := &v.Store.Cluster
	v.Store.Revision = c.Revision
	c.Upgrade.Kept, c.Upgrade.End, c.Upgrade.Revert, c.Upgrade.RevertEpoch = "b", 100, phase, c.LeaderEpoch.Epoch
	setMember(&v, "b", func(m *Member) { m.State = StateKept })
	return v
}

func revertAcquisition() AcquireLeader {
	return AcquireLeader{
		LeaderEpoch: LeaderEpoch{
			Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
		},
		Revert: &Upgrade{
			ID: upgradeID + 1, Member: "b", Phase: UpgradeCommitted, Reverted: true, From: 18, To: 15,
			OldSystemID: newSystem, NewSystemID: testSystem, Timeline: 1,
		},
	}
}

func revertRows() []row {
	upgraded := func(v *View) { v.Local.SystemID = newSystem }
	return []row{
		{name: "kept", rule: "upgrade.keep", view: keeping(outdatedStandby(), "")},
		{
			name: "the kept standby takes no turn", rule: "upgrade.rebuild", view: keeping(outdatedStandby(), ""),
			with: func(v *View) { v.Self.Name = "c" }, want: []Action{Clone{Source: "a", ConnURL: urlOf("a")}},
		},
		{name: "revert requested", rule: "upgrade.revert", view: keeping(outdatedStandby(), RevertRequested), want: []Action{StartStandby{}}},
		{
			name: "kept data is complete", rule: "upgrade.revert", view: keeping(vacant(), RevertRequested), wake: raceRetry,
			want: []Action{UpdateUpgrade{keeping(vacant(), RevertReady).Store.Cluster.Upgrade}},
		},
		{
			name: "kept data lacks WAL", rule: "upgrade.revert", view: keeping(vacant(), RevertRequested), wake: time.Second,
			with: func(v *View) { v.Local.LSN-- }, problem: true, contains: "its WAL ends at",
		},
		{name: "revert not accepted yet", rule: "upgrade.revert", view: keeping(vacant(), RevertReady)},
		{
			name: "revert accepted", rule: "upgrade.revert", view: keeping(vacant(), RevertAccepted), wake: raceRetry,
			want: []Action{revertAcquisition()},
		},
		{
			name: "revert of an earlier epoch", rule: "upgrade.keep", view: keeping(vacant(), RevertAccepted),
			with: func(v *View) { v.Store.Cluster.LeaderEpoch.Epoch++ }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "leader during a revert", rule: "upgrade.step_down", view: keeping(healthyLeader(), RevertAccepted),
			with: upgraded, want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "standby during a revert", rule: "upgrade.yield", view: keeping(vacant(), RevertAccepted), wake: raceRetry,
			with: func(v *View) { upgraded(v); v.Self.Name, v.Store.Vacancy.Since = "c", v.Now },
		},
	}
}

func TestGuard_RejectsUnsafeReverts(t *testing.T) {
	revert := revertAcquisition()
	for _, c := range []struct {
		name   string
		change func(*View, *Cluster)
		action Action
		want   string
	}{
		{"clone", func(*View, *Cluster) {}, Clone{Source: "a"}, "is kept"},
		{"promotion", func(*View, *Cluster) {}, Promote{}, "is kept"},
		{"streaming", func(*View, *Cluster) {}, StartStandby{Upstream: "a"}, "is kept"},
		{"election", func(*View, *Cluster) {}, AcquireLeader{}, "previous version"},
		{"finished", func(_ *View, c *Cluster) { c.Upgrade.Kept = "" }, revert, "does not keep"},
		{"new version", func(v *View, _ *Cluster) { v.Local.SystemID = newSystem }, revert, "does not keep"},
		{"not accepted", func(_ *View, c *Cluster) { c.Upgrade.Revert = RevertReady }, revert, "no operator"},
		{"later epoch", func(_ *View, c *Cluster) { c.LeaderEpoch.Epoch++ }, revert, "no operator"},
		{"missing WAL", func(v *View, _ *Cluster) { v.Local.LSN-- }, revert, "all WAL"},
		{"voters remain", func(_ *View, c *Cluster) { c.Sync.Leader = "a" }, revert, "could still become"},
		{"timeline in use", func(_ *View, c *Cluster) { c.LeaderEpoch.NextTimeline = 2 }, revert, "timeline"},
		{"leader runs", func(_ *View, c *Cluster) { c.Leader.Present = true }, revert, "still exists"},
	} {
		v := keeping(vacant(), RevertAccepted)
		c.change(&v, &v.Store.Cluster)
		if got := Violation(v, Plan{Actions: []Action{c.action}}); !strings.Contains(got, c.want) {
			t.Errorf("%s: got violation %q, want it to contain %q", c.name, got, c.want)
		}
	}
}

func TestSuccessors_NoneForAcceptedRevert(t *testing.T) {
	for phase, want := range map[RevertPhase]int{RevertReady: 1, RevertAccepted: 0} {
		v := keeping(healthyLeader(), phase)
		v.Local.SystemID = newSystem
		if got := len(Successors(&v)); got != want {
			t.Errorf("%s: got %d successors, want %d", phase, got, want)
		}
	}
}
