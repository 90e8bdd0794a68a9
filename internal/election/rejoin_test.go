package election

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func markDamaged(v *View, names ...string) {
	for _, name := range names {
		setMember(v, name, func(m *Member) { m.Degraded = DegradedDamaged })
		if name == v.Self.Name {
			v.Local.Damage = "invalid page"
		}
	}
}

// damageRows covers the sources of member b when others are damaged.
func damageRows() []row {
	empty := func(v *View) { v.Local = Local{Data: DataEmpty, Server: ServerDown, At: testNow, ConfigRev: 8} }
	diverged := func(v *View) { v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev }
	reinit := func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 4}} }
	fromA := []Action{Clone{Source: "a", ConnURL: urlOf("a")}}
	fromC := []Action{Clone{Source: "c", ConnURL: urlOf("c"), Upstream: "a", UpstreamConnURL: urlOf("a")}}
	refused := []Action{RefuseCommand{Command: 4, Why: "the leader has damaged pages; switch over to a sound member first"}}
	return []row{
		{name: "a damaged leader is not cloned", view: downStandby(), rule: "member.clone", want: fromC, with: func(v *View) { empty(v); markDamaged(v, "a") }},
		{name: "all sources are damaged", view: downStandby(), rule: "member.clone", want: fromA, with: func(v *View) { empty(v); markDamaged(v, "a", "c") }},
		{
			name: "damage overrides clonefrom", view: downStandby(), rule: "member.clone", want: fromA,
			with: func(v *View) {
				empty(v)
				markDamaged(v, "c")
				setMember(v, "c", func(m *Member) { m.Tags.CloneFrom = true })
			},
		},
		{
			name: "a sound standby is cloned instead of a rewind from a damaged leader", view: downStandby(), rule: "member.down_diverged",
			problem: true, want: fromC, with: func(v *View) { diverged(v); markDamaged(v, "a") },
		},
		{
			name: "a rewind from a damaged leader is the last resort", view: downStandby(), rule: "member.down_diverged",
			problem: true, want: []Action{Rewind{Source: "a", ConnURL: urlOf("a")}}, with: func(v *View) { diverged(v); markDamaged(v, "a", "c") },
		},
		{
			name: "a sound standby of a damaged leader is not reinitialized", view: healthyStandby(), rule: "member.reinit_command",
			problem: true, want: refused, with: func(v *View) { reinit(v); markDamaged(v, "a") },
		},
		{
			name: "a damaged standby is reinitialized from a sound one", view: healthyStandby(), rule: "member.reinit_command",
			want: fromC, with: func(v *View) { reinit(v); markDamaged(v, "a", "b") },
		},
		{
			name: "a damaged standby is not reinitialized from a damaged source", view: healthyStandby(), rule: "member.reinit_command",
			problem: true, with: func(v *View) { reinit(v); markDamaged(v, "a", "b", "c") },
			want: []Action{RefuseCommand{
				Command: 4, Why: "every source has damaged pages; restore a backup, or repair the leader and run pghactl acknowledge-damage",
			}},
		},
		{
			name: "reinit from a damaged leader is refused", view: downStandby(), rule: "member.reinit_command",
			problem: true, want: refused, with: func(v *View) { reinit(v); v.Commands[0].FromLeader = true; markDamaged(v, "a") },
		},
	}
}

func TestGuard_RefusesDamagedSource(t *testing.T) {
	for _, act := range []Action{Clone{Source: "a"}, Rewind{Source: "a"}} {
		v := downStandby()
		v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, leaderRev
		if why := actionViolation(&v, act); why != "" {
			t.Errorf("%T from a sound leader: %s", act, why)
		}
		if markDamaged(&v, "a"); actionViolation(&v, act) == "" {
			t.Errorf("%T from a damaged leader is allowed", act)
		}
	}
}

func TestRemovalViolation_RequiresCheckedLeader(t *testing.T) {
	for _, r := range []Space{{}, {LeaderChecked: true, DamagedLeader: "a"}} {
		if r.Unique, r.Operator = pgstate.No, true; RemovalViolation(r) == "" {
			t.Errorf("%+v: the removal is allowed", r)
		}
	}
}

func TestHandicap_DamageRanksLast(t *testing.T) {
	v := healthyLeader()
	markDamaged(&v, "b")
	setMember(&v, "c", func(m *Member) { m.Degraded, m.PendingRestart = "crash_loop,disk_full,replay_paused", true })
	if got := successor(&v); got != "c" || v.outranks("b", 9, "c", 1) {
		t.Errorf("the successor is %s, and the damaged member must rank last", got)
	}
}

func TestReplacesLastStandby(t *testing.T) {
	running, down, now := healthyStandby(), downStandby(), healthyStandby()
	if ReplacesLastStandby(&running, &now) {
		t.Error("another standby streams")
	}
	setMember(&now, "c", func(m *Member) { m.State = StateCreating })
	if !ReplacesLastStandby(&running, &now) || ReplacesLastStandby(&down, &now) {
		t.Error("only a working standby can be the last one")
	}
	if markDamaged(&running, "b"); !ReplacesLastStandby(&running, &now) {
		t.Error("a damaged standby still confirms commits")
	}
}

func TestAvoidsReads(t *testing.T) {
	for _, tc := range []struct {
		damaged []string
		want    bool
	}{{nil, false}, {[]string{"a"}, false}, {[]string{"b", "c"}, true}, {[]string{"a", "b"}, true}, {[]string{"a", "b", "c"}, false}} {
		v := healthyStandby()
		if markDamaged(&v, tc.damaged...); AvoidsReads(&v) != tc.want {
			t.Errorf("%v damaged: got %t", tc.damaged, !tc.want)
		}
		if c := &v.Store.Cluster; c.AvoidsReads(c.member("b")) != tc.want {
			t.Errorf("%v damaged: got %t from the published state", tc.damaged, !tc.want)
		}
	}
}

func TestAvoidsReads_CollationMismatch(t *testing.T) {
	for name, tc := range map[string]struct {
		mismatched []string
		other      func(*Member)
		want       bool
	}{
		"only this standby":     {[]string{"b"}, func(*Member) {}, true},
		"the other standby":     {[]string{"c"}, func(*Member) {}, false},
		"all standbys":          {[]string{"b", "c"}, func(*Member) {}, false},
		"all members":           {[]string{"a", "b", "c"}, func(*Member) {}, false},
		"the other is damaged":  {[]string{"b"}, func(m *Member) { m.Degraded = DegradedDamaged }, false},
		"the other is stopped":  {[]string{"b"}, func(m *Member) { m.State = StateStopped }, false},
		"the other is behind":   {[]string{"b"}, func(m *Member) { m.Behind = true }, false},
		"the other is excluded": {[]string{"b"}, func(m *Member) { m.Tags.NoLoadBalance = true }, false},
	} {
		v := healthyStandby()
		setMember(&v, "c", func(m *Member) { m.ReplicationState = "streaming" })
		setMember(&v, "c", tc.other)
		for _, member := range tc.mismatched {
			setMember(&v, member, func(m *Member) { m.Degraded = degradedCollation })
		}
		if AvoidsReads(&v) != tc.want {
			t.Errorf("%s: got %t", name, !tc.want)
		}
	}
}
