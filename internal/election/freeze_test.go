package election

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The test covers each path through a freeze.
func TestFreeze_EndsOnlyWithoutVoteInFlight(t *testing.T) {
	var f Freeze
	vote := Vote{Epoch: 3, LeaderRevision: 7, Timeline: 2, LSN: 100}
	f.Record(3, 7, 10)
	if f.SendVote(vote) {
		t.Fatal("a vote is sent before the freeze is proven")
	}
	f.Proven, f.Timeline, f.LSN = true, 2, 100
	if f.SendVote(Vote{Epoch: 3, LeaderRevision: 7, Timeline: 2, LSN: 90}) || !f.SendVote(vote) || f.Thaw(11) {
		t.Fatalf("a mismatched vote or a thaw with an outstanding vote was accepted: %+v", f)
	}
	first := f.Votes
	if f.Record(3, 7, 12); f.Since != 10 || !f.VoteSent || f.Proven {
		t.Errorf("a retry started a new freeze: %+v", f)
	}
	f.Proven, f.Timeline, f.LSN = true, 2, 100
	f.SendVote(vote)
	if f.VotesEnded(first); !f.VoteSent {
		t.Error("withdrawing one vote also cleared the next")
	}
	if f.VotesEnded(f.Votes); !f.Thaw(13) || f.Recorded || f.Abandoned != 1 || f.LastThaw != 13 {
		t.Errorf("the member does not thaw although no vote is left: %+v", f)
	}
}

func TestFreeze_ReleasedByNewLeaderKey(t *testing.T) {
	f := RecoveredFreeze(3, 7, 10, 2)
	if !f.VoteSent || f.Thaw(11) {
		t.Error("a recovered freeze must assume that a vote was sent")
	}
	if f.Release(7); !f.Recorded {
		t.Error("the freeze is released for the leader that it is against")
	}
	if f.Release(8); f.Recorded || !f.RestoreOff {
		t.Errorf("under a new leader the freeze remains or the archive is enabled: %+v", f)
	}
	v := View{Local: Local{Server: ServerRunning, Role: pgstate.RoleStandby, Streaming: true, Timeline: 2}}
	v.Store.Cluster = Cluster{Leader: Leader{Present: true, Name: "b"}, Members: []Member{{Name: "b", Role: "primary", Timeline: 3}}}
	if MayRestore(&v) {
		t.Error("the archive is used before the member is on the new leader's timeline")
	}
	if v.Local.Timeline = 3; !MayRestore(&v) {
		t.Error("the archive is never enabled again")
	}
}
