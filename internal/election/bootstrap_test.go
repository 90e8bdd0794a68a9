package election

import "testing"

func TestMemberWithData_AfterStoreLoss(t *testing.T) {
	for _, tc := range []struct {
		name   string
		member Member
		want   string
	}{
		{"no other member", Member{Name: "a", Role: "replica", DataID: "x"}, ""},
		{"another empty member", Member{Name: "b", Role: "uninitialized"}, ""},
		{"a standby", Member{Name: "b", Role: "replica"}, "b"},
		{"a primary that is down", Member{Name: "b", Role: "demoted"}, "b"},
		{"member with a data ID but no role", Member{Name: "b", DataID: "x"}, "b"},
	} {
		if got := MemberWithData(Cluster{Members: []Member{tc.member}}, "a"); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestMayInitializeFromData_RequiresEmptyStore(t *testing.T) {
	for _, tc := range []struct {
		name string
		with func(*View)
		want bool
	}{
		{"an empty store", func(*View) {}, true},
		{"leader exists", func(v *View) { v.Store.Cluster.Leader.Present = true }, false},
		{"cluster already initialized", func(v *View) { v.Store.Cluster.Initialize.State = BootstrapDone }, false},
		{"no data", func(v *View) { v.Local.Data = DataEmpty }, false},
		{"unknown system identifier", func(v *View) { v.Local.SystemID = "" }, false},
	} {
		v := emptyStore()
		v.Local = Local{Data: DataCluster, SystemID: "7"}
		tc.with(&v)
		if got := MayInitializeFromData(v); got != tc.want {
			t.Errorf("%s: got %t", tc.name, got)
		}
	}
}
