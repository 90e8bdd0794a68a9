package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
