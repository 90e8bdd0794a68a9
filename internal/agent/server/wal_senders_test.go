package server

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

const ownB = "b (10.0.0.2:5432)"

func sending(pid int, name string) postgres.WalSender {
	return postgres.WalSender{PID: pid, ApplicationName: name, User: "replicator", ClientAddr: "10.0.0.9", State: "streaming", FlushLSN: 100}
}

func slotOf(name string, pid int) postgres.Slot {
	return postgres.Slot{Name: name, Physical: true, Active: pid != 0, ActivePID: pid}
}

// A name proves nothing: the slot does, the member's own name, or the word of its agent about this very stream.
func TestWhoseStreamItIs(t *testing.T) {
	slotted := election.Member{Name: "b", ModRevision: 1, Stream: election.Stream{OwnName: ownB, Receiver: "7", Slot: true}}
	plain := election.Member{Name: "b", ModRevision: 1, Stream: election.Stream{OwnName: ownB, Receiver: "7"}}
	patroni := election.Member{Name: "b", ModRevision: 1}
	again := plain
	again.Stream.Receiver = "8"
	type look struct {
		member  election.Member
		senders []postgres.WalSender
		slots   []postgres.Slot
		setting string
		want    []int // the processes that are strangers
	}
	for _, tc := range []struct {
		name   string
		noSlot bool // the configuration uses none
		looks  []look
	}{
		{"a member by its slot", false, []look{{member: slotted, senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 1)}}}},
		{"a receiver beside it", false, []look{{member: slotted, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, want: []int{2}}}},
		{"only the receiver is left", false, []look{{member: slotted, senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0)}, want: []int{2}}}},
		{"a receiver that writes the name otherwise", false, []look{{member: slotted, senders: []postgres.WalSender{sending(2, "B")}, slots: []postgres.Slot{slotOf("b", 0)}, want: []int{2}}}},
		{"a receiver with a slot of its own", false, []look{{member: slotted, senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0), slotOf("archive", 2)}, want: []int{2}}}},
		{"a receiver of another name is nobody's business", false, []look{{member: slotted, senders: []postgres.WalSender{sending(2, "archive")}}}},
		{"a Patroni by its slot", false, []look{{member: patroni, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, want: []int{2}}}},
		{"a member by its own name", true, []look{{member: plain, senders: []postgres.WalSender{sending(1, ownB), sending(2, "b")}, want: []int{2}}}},
		{"without slots: its agent's word", true, []look{{member: plain, senders: []postgres.WalSender{sending(1, "b")}}}},
		{"without slots: the word is not about who came later", true, []look{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: plain, senders: []postgres.WalSender{sending(2, "b")}, want: []int{2}},
		}},
		{"without slots: the member came again", true, []look{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: again, senders: []postgres.WalSender{sending(2, "b")}},
		}},
		{"without slots: who was the member's stays it beside a stranger", true, []look{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: plain, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, want: []int{2}},
		}},
		{"without slots: of two nobody knows", true, []look{{member: plain, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, want: []int{1, 2}}}},
		{"a member without slots in a cluster with them", false, []look{{member: plain, senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 0)}}}},
		{"the agent is gone, its server is not", false, []look{{senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, setting: "b"}}},
		{"agent and server are gone", false, []look{{senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0)}, setting: "b", want: []int{2}}}},
	} {
		var s senders
		for n, l := range tc.looks {
			members := []election.Member{l.member}
			if l.member.Name == "" {
				members = nil
			}
			var got []int
			for _, at := range []time.Duration{time.Hour, time.Hour + strangerAge} { // slots and senders are not read at one moment
				o := postgres.Observation{Role: election.RolePrimary, SyncNames: l.setting, Replication: slices.Clone(l.senders), Slots: l.slots}
				found, unsure := s.judge(&o, members, !tc.noSlot, at+time.Duration(n)*time.Minute)
				got = nil
				for _, x := range found {
					got = append(got, x.PID)
				}
				if at == time.Hour && (len(found) > 0 || unsure != (len(l.want) > 0)) {
					t.Errorf("%s, look %d: at once %v, unsure %t", tc.name, n, got, unsure)
				}
				for _, w := range o.Replication {
					if (w.State == postgres.StrangerStandby) != slices.Contains(l.want, w.PID) {
						t.Errorf("%s, look %d: process %d is %s", tc.name, n, w.PID, w.State)
					}
				}
			}
			if !slices.Equal(got, l.want) {
				t.Errorf("%s, look %d: strangers %v, want %v", tc.name, n, got, l.want)
			}
		}
	}
}

// A member that took another name than the setting has would confirm nothing, and commits would wait for it.
func TestMembersKeepTheirNamesWhileTheSettingIsInDoubt(t *testing.T) {
	f := newFacts()
	f.Policy.Sync.Mode, f.senders.named = election.SyncOn, "b"
	f.Known.Cluster.Members = []election.Member{{Name: "a", Stream: election.Stream{Apart: "c"}}}
	for _, tc := range []struct {
		name               string
		role               election.Role
		answering, inForce bool
		want               string
	}{
		{"the setting is in force", election.RolePrimary, true, true, "b"},
		{"it is being changed, or the agent has just started", election.RolePrimary, true, false, "c"},
		{"the server does not answer", election.RolePrimary, false, true, "c"},
		{"it leads nobody", election.RoleStandby, true, false, ""},
	} {
		f.Local.Role, f.Answering, f.Local.Sync.InForce = tc.role, tc.answering, tc.inForce
		if got := f.Stream().Apart; got != tc.want {
			t.Errorf("%s: members with names of their own: %q, want %q", tc.name, got, tc.want)
		}
	}
}

// The name that the setting of the leader has, or that no member of the remote cluster can have.
func TestMembersStreamByTheNameThatTheirSourceKnows(t *testing.T) {
	const own = "a (10.0.0.1:5432)"
	for _, tc := range []struct {
		name, upstream, apart, address, want string
	}{
		{"the leader has no stranger", "b", "", "10.0.0.1:5432", ""},
		{"a stranger there has this member's name", "b", "c\na", "10.0.0.1:5432", own},
		{"a stranger there has another one's", "b", "c", "10.0.0.1:5432", ""},
		{"a member that does not lead has no setting", "c", "a", "10.0.0.1:5432", ""},
		{"its source has left the cluster", "d", "a", "10.0.0.1:5432", ""},
		{"without an address it has no name of its own", "b", "a", "", ""},
		{"the remote cluster, whose members may have the same names", election.RemoteCluster, "", "10.0.0.1:5432", "dr/a"},
	} {
		c := &config.Config{Scope: "dr", Name: "a"}
		c.PostgreSQL.ConnectAddress = tc.address
		stream := election.Stream{Apart: tc.apart}
		cluster := &election.Cluster{Members: []election.Member{{Name: "a"}, {Name: "b", Stream: stream}, {Name: "c", Stream: stream}}}
		cluster.Leader.Name = "b"
		if got := StreamName(c, cluster, tc.upstream); got != tc.want {
			t.Errorf("%s: it streams as %q, want %q", tc.name, got, tc.want)
		}
	}
}
