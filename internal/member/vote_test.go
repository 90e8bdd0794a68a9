package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// A vote that may still be applied would count for a server that follows its leader again (hazard 1 in
// docs/development/proofs.md).
func TestThaw_RefusedWhileVoteInFlight(t *testing.T) {
	for name, c := range map[string]struct {
		faults  memory.Faults
		arrives bool
	}{
		"it was cast":                  {arrives: true},
		"the store was unreachable":    {faults: memory.Faults{Partition: true}},
		"the response is lost":         {faults: memory.Faults{Writes: memory.UnknownDone}, arrives: true},
		"unknown outcome, not applied": {faults: memory.Faults{Writes: memory.UnknownNotDone}, arrives: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := withServer(t)
			write(t, m, dcs.AcquireLeader("b", 0, election.Cluster{}, election.LeaderEpoch{Epoch: 1, Holder: "b"}, nil))
			epoch := m.facts.Known.Cluster.LeaderEpoch
			if err := held(m, m.voter.freeze)(t.Context(), election.FreezeServer{Epoch: epoch.Epoch, LeaderRevision: epoch.ModRevision, Leader: "b"}); err != nil {
				t.Fatal(err)
			}
			vote := election.Vote{Name: "a", Data: "da", Epoch: epoch.Epoch, LeaderRevision: epoch.ModRevision, Timeline: 1, LSN: 100}
			m.faults(c.faults)
			held(m, m.voter.castVote)(m.latest(), vote)
			synctest.Wait()
			m.faults(memory.Faults{})
			if err := held(m, m.voter.thaw)(t.Context(), "a test"); (err != nil) != c.arrives || m.facts.freeze.Recorded != c.arrives {
				t.Errorf("%s: thawed: %v, frozen: %t", name, err, m.facts.freeze.Recorded)
			}
			if !c.arrives {
				return
			}
			time.Sleep(time.Second) // after a failure
			seen, _ := m.see(t).Vote("a")
			held(m, m.voter.withdrawVote)(m.latest(), election.WithdrawVote{
				Revision: seen.ModRevision, LeaderRevision: epoch.ModRevision,
			})
			synctest.Wait()
			if err := held(m, m.voter.thaw)(t.Context(), "a test"); err != nil || m.facts.freeze.Recorded {
				t.Errorf("%s: still frozen after the vote was withdrawn: %v", name, err)
			}
			if left, _ := m.see(t).Vote("a"); left.Active() {
				t.Errorf("%s: the vote is still present: %+v", name, left)
			}
		})
	}
}

// A vote must name the end of the frozen WAL. A vote for any other position is not sent.
func TestCastVote_OnlyFrozenPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		write(t, m, dcs.AcquireLeader("b", 0, election.Cluster{}, election.LeaderEpoch{Epoch: 1, Holder: "b"}, nil))
		epoch := m.facts.Known.Cluster.LeaderEpoch
		act := election.FreezeServer{Epoch: 1, LeaderRevision: epoch.ModRevision, Leader: "b"}
		p.fails["freeze"] = errBroken
		vote := election.Vote{Name: "a", Epoch: 1, LeaderRevision: epoch.ModRevision, Timeline: 1, LSN: 100}
		if err := held(m, m.voter.freeze)(t.Context(), act); err == nil || !m.facts.freeze.Recorded {
			t.Errorf("a freeze that is not proven: %v, recorded: %t", err, m.facts.freeze.Recorded)
		}
		held(m, m.voter.castVote)(m.latest(), vote)
		synctest.Wait()
		p.fails["freeze"] = nil
		if err := held(m, m.voter.freeze)(t.Context(), act); err != nil {
			t.Fatal(err)
		}
		vote.LSN = 101
		held(m, m.voter.castVote)(m.latest(), vote)
		synctest.Wait()
		if cast, _ := m.see(t).Vote("a"); cast.Active() || m.facts.freeze.VoteSent {
			t.Errorf("voted: %+v", cast)
		}
	})
}
