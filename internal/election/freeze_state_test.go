package election

import "testing"

// Each way through a freeze, as a member takes it.
func TestAFreezeEndsOnlyWhenNoVoteCanArrive(t *testing.T) {
	var f Freeze
	vote := Vote{Epoch: 3, LeaderRevision: 7, Timeline: 2, LSN: 100}
	f.Record(3, 7, 10)
	if f.SendVote(vote) {
		t.Fatal("a vote is sent before the log is proven to move no more")
	}
	f.Proven, f.Timeline, f.LSN = true, 2, 100
	if f.SendVote(Vote{Epoch: 3, LeaderRevision: 7, Timeline: 2, LSN: 90}) || !f.SendVote(vote) || f.Thaw(11) {
		t.Fatalf("a vote that says something else, or a thaw under one that stands: %+v", f)
	}
	first := f.Votes
	if f.Record(3, 7, 12); f.Since != 10 || !f.VoteSent || f.Proven {
		t.Errorf("one more try is another freeze: %+v", f)
	}
	f.Proven, f.Timeline, f.LSN = true, 2, 100
	f.SendVote(vote)
	if f.VotesEnded(first); !f.VoteSent {
		t.Error("the withdrawal of a vote counts for the one after it")
	}
	if f.VotesEnded(f.Votes); !f.Thaw(13) || f.Recorded || f.Fruitless != 1 || f.LastThaw != 13 {
		t.Errorf("no vote is left, and the member does not thaw: %+v", f)
	}
}

func TestAFreezeIsOverWithTheLeaderKeyThatItWasAgainst(t *testing.T) {
	f := FoundFrozen(3, 7, 10, 2)
	if !f.VoteSent || f.Thaw(11) {
		t.Error("an earlier life of the agent may have voted")
	}
	if f.Release(7); !f.Recorded {
		t.Error("it follows the leader that it voted against")
	}
	if f.Release(8); f.Recorded || !f.RestoreOff {
		t.Errorf("under another leader the record stays, or the archive is used: %+v", f)
	}
	v := View{Local: Local{Server: ServerRunning, Role: RoleStandby, Streaming: true, Timeline: 2}}
	v.Store.Cluster = Cluster{Leader: Leader{Present: true, Name: "b"}, Members: []Member{{Name: "b", Role: "primary", Timeline: 3}}}
	if MayRestore(&v) {
		t.Error("the archive is used before the member is on the new leader's timeline")
	}
	if v.Local.Timeline = 3; !MayRestore(&v) {
		t.Error("the archive stays off for good")
	}
}
