package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// cloneRows covers the choice of clone source: c, which is tagged clonefrom, or the leader a.
func cloneRows() []row {
	tagged := func(f func(*View)) func(*View) {
		return func(v *View) {
			v.Local = Local{Data: DataEmpty, Server: ServerDown, At: testNow, ConfigRev: 8}
			setMember(v, "c", func(m *Member) { m.Tags.CloneFrom = true })
			if f != nil {
				f(v)
			}
		}
	}
	member := func(f func(*Member)) func(*View) { return tagged(func(v *View) { setMember(v, "c", f) }) }
	whole := func(f func(*View)) func(*View) {
		return tagged(func(v *View) { v.Local = downStandby().Local; f(v) })
	}
	fromC := []Action{Clone{Source: "c", ConnURL: urlOf("c"), Upstream: "a", UpstreamConnURL: urlOf("a")}}
	fromA := []Action{cloneOf("a")}
	done := func(rev int64) func(*View) {
		return func(v *View) { v.Results = []JobResult{{Kind: JobClone, At: testNow - time.Hour, For: rev}} }
	}
	// zones puts this member, b, in the east.
	zones := func(a string, c Tags, backlog pgstate.LSN) func(*View) {
		return tagged(func(v *View) {
			v.Self.Tags.Zone = "east"
			setMember(v, "a", func(m *Member) { m.Tags.Zone = a })
			setMember(v, "c", func(m *Member) { m.Tags, m.ReceiveLSN = c, m.ReplayLSN+backlog })
		})
	}
	rows := []row{
		{name: "from a tagged replica in the zone", with: zones("east", Tags{Zone: "east", CloneFrom: true}, 0), want: fromC},
		{name: "from the leader in the zone", with: zones("east", Tags{Zone: "west", CloneFrom: true}, 0), want: fromA},
		{name: "from the leader if all share a zone", with: zones("east", Tags{Zone: "east"}, 0), want: fromA},
		{name: "from an untagged replica in the zone", with: zones("west", Tags{Zone: "east"}, 0), want: fromC},
		{name: "not from a lagging replica in the zone", with: zones("west", Tags{Zone: "east"}, maxSourceBacklog+1), want: fromA},
		{name: "not from a nofailover replica in the zone", with: zones("west", Tags{Zone: "east", NoFailover: true}, 0), want: fromA},
		{name: "from a tagged replica if the zone has no source", with: zones("west", Tags{Zone: "west", CloneFrom: true}, 0), want: fromC},
		{
			name: "from another zone after a failed clone", want: fromA,
			with: func(v *View) {
				zones("west", Tags{Zone: "east"}, 0)(v)
				v.Results = []JobResult{failed(JobClone, ClassPeer, 1, time.Minute)}
			},
		},
		{name: "from a replica tagged clonefrom, following the leader (row H-100)", with: tagged(nil), want: fromC},
		{name: "not from a stopped tagged replica", with: member(func(m *Member) { m.State = StateStopped }), want: fromA},
		{name: "not from a tagged replica that does not stream", with: member(func(m *Member) { m.ReplicationState = "in archive recovery" }), want: fromA},
		{name: "not from a tagged replica on another timeline", with: member(func(m *Member) { m.Timeline = 2 }), want: fromA},
		{name: "not from a tagged replica with an unknown timeline", with: member(func(m *Member) { m.Timeline = 0 }), want: fromA},
		{name: "not from a tagged replica without an address", with: member(func(m *Member) { m.ConnURL = "" }), want: fromA},
		{
			name: "not from itself", want: fromA,
			with: tagged(func(v *View) {
				setMember(v, "b", func(m *Member) { m.Tags.CloneFrom = true })
				setMember(v, "c", func(m *Member) { m.Tags.CloneFrom = false })
			}),
		},
		{
			name: "from the most advanced of several", want: fromC,
			with: tagged(func(v *View) {
				d := testMember("d", "replica")
				d.Tags.CloneFrom, d.ReplayLSN = true, 90
				v.Store.Cluster.Members = append([]Member{d}, v.Store.Cluster.Members...)
				setMember(v, "c", func(m *Member) { m.ReplayLSN = 95 })
			}),
		},
		{
			name: "from the leader after a failed clone", want: fromA,
			with: tagged(func(v *View) { v.Results = []JobResult{failed(JobClone, ClassPeer, 1, time.Minute)} }),
		},
		{name: "from the leader after an unusable clone", with: tagged(done(leaderRev)), want: fromA},
		{name: "from a tagged replica after a clone under another leader", with: tagged(done(leaderRev - 1)), want: fromC},
	}
	for i := range rows {
		rows[i].view, rows[i].rule = downStandby(), "member.clone"
	}
	pods := func(leader string) func(*View) {
		return tagged(func(v *View) {
			v.Self.StatefulSets, v.Store.Cluster.Leader.Name = []string{"pg", "pg-west"}, leader
			v.Store.Cluster.Members = append(v.Store.Cluster.Members, testMember(leader, "primary"))
		})
	}
	return append(
		rows,
		row{
			name: "from a pod of another set of the same installation", view: downStandby(), rule: "member.clone",
			with: pods("pg-west-0"), want: []Action{Clone{
				Source: "c", ConnURL: urlOf("c"),
				Upstream: "pg-west-0", UpstreamConnURL: urlOf("pg-west-0"),
			}},
		},
		row{
			name: "not from a pod of another installation", view: downStandby(), rule: "member.clone", problem: true,
			with: pods("other-0"), contains: "same scope",
		},
		row{
			name: "not from an installation whose name begins with this one's", view: downStandby(), rule: "member.clone",
			problem: true, with: pods("pg-test-0"), contains: "same scope",
		},
		row{
			name: "reinit always uses a tagged replica", view: downStandby(), rule: "member.reinit_command", want: fromC,
			with: whole(func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 4}}; done(leaderRev)(v) }),
		},
		row{
			name: "reinit from the leader", view: downStandby(), rule: "member.reinit_command", want: fromA,
			with: whole(func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 4, FromLeader: true}} }),
		},
		row{
			name: "data that cannot be rewound is cloned from a tagged replica", view: downStandby(),
			rule: "member.down_diverged", problem: true, want: fromC,
			with: whole(func(v *View) { v.Local.Divergence, v.Local.DivergenceFor = DivergenceClone, leaderRev }),
		},
	)
}
