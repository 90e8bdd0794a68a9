package election

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// ballot returns the votes of the members selected by mask, and the winner among them.
func (w *syncModel) ballot(mask int) (votes []Vote, best *modelNode) {
	e := w.store.QuorumConfig
	for i, n := range w.nodes {
		if mask&(1<<i) == 0 || n == w.leader {
			continue
		}
		if e != nil && w.bug != bugOtherDataID && !e.has(n.name, n.data) {
			continue // not a voter
		}
		vote := Vote{Name: n.name, Data: n.data, Epoch: w.epoch, LeaderRevision: leaderRev, Timeline: n.timeline(), LSN: n.end()}
		if w.bug == bugOtherDataID && e != nil {
			for _, s := range e.Sets {
				if voter, ok := s.Voter(n.name); ok {
					vote.Data = voter.Data
				}
			}
		}
		leaderEpoch := LeaderEpoch{ParentTimeline: w.parent, NextTimeline: pgstate.Timeline(w.epoch)}
		if w.bug != bugDeadBranch && leaderEpoch.branchOf(n.timeline()) == branchDead {
			continue
		}
		if best == nil || compareVotes(vote, Vote{Timeline: best.timeline(), LSN: best.end()}) > 0 {
			best = n
		}
		votes = append(votes, vote)
	}
	if best != nil && w.bug != bugDeadBranch && best.timeline() < w.parent {
		best = nil // counted, but cannot win
	}
	return votes, best
}

// suffices reports whether the sync key in the store allows a failover with these votes.
func (w *syncModel) suffices(votes []Vote) bool {
	s := w.store
	if s.Leader != w.leader.name {
		return false
	}
	if s.QuorumConfig == nil { // failover by time, with Patroni's counting
		n := 0
		for _, vote := range votes {
			if slices.Contains(s.Standbys, vote.Name) {
				n++
			}
		}
		return len(s.Standbys) > 0 && n >= s.Quorum+1
	}
	e := *s.QuorumConfig
	switch {
	case w.bug == bugFromConfig && len(e.Sets) > 0:
		n := len(e.Sets[len(e.Sets)-1].Voters)
		e.Sets = slices.Clone(e.Sets)
		for i := range e.Sets {
			e.Sets[i].Quorum = min(max(1, n-w.policy.Nodes+1), len(e.Sets[i].Voters))
		}
	case w.bug == bugLastSetOnly && len(e.Sets) > 0:
		e.Sets = e.Sets[len(e.Sets)-1:]
	}
	return e.Satisfied(votes)
}

// check tries every failover that is currently allowed. The winner of the counted votes must have every acknowledged
// commit.
func (w *syncModel) check() string {
	if !w.leader.contains(w.acked) {
		return "the leader itself lacks an acknowledged commit"
	}
	for mask := range 1 << len(w.nodes) {
		votes, best := w.ballot(mask)
		if best == nil || !w.suffices(votes) {
			continue
		}
		if !best.contains(w.acked) {
			return fmt.Sprintf("%s could win with %v but lacks an acknowledged commit", best.name, votes)
		}
	}
	return ""
}

// failOver ends the leader epoch with a random sufficient set of votes, if there is one.
func (w *syncModel) failOver() string {
	first := w.r.IntN(1 << len(w.nodes))
	for i := range 1 << len(w.nodes) {
		votes, best := w.ballot((first + i) % (1 << len(w.nodes)))
		if best == nil || !w.suffices(votes) {
			continue
		}
		if w.bug == bugNotBest {
			best = w.node(votes[w.r.IntN(len(votes))].Name)
		}
		return w.elect(best, votes)
	}
	return ""
}

func (w *syncModel) node(name string) *modelNode {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *modelNode) bool { return n.name == name })]
}

func (w *syncModel) elect(n *modelNode, votes []Vote) string {
	w.seen = w.store
	w.late = nil // these writes also compare the leader key
	v := w.view(n)
	v.LeaderLease, v.Local.Role = LeaderLease{}, pgstate.RoleStandby
	sync := *acquired(&v, votes)
	if w.bug == bugNoInherit && sync.QuorumConfig != nil && len(sync.QuorumConfig.Sets) > 0 {
		sync.QuorumConfig.Sets = sync.QuorumConfig.Sets[len(sync.QuorumConfig.Sets)-1:]
	}
	w.failovers++
	w.revision++
	w.note("%s takes over and publishes %s", n.name, describe(sync))
	w.store = sync
	w.store.ModRevision = w.revision
	w.seen, w.leader, w.unsettled = w.store, n, SyncWrite{}
	w.epoch++
	w.parent = n.timeline()
	for _, o := range w.nodes {
		o.streams = o != n && w.r.IntN(2) == 0
	}
	n.log = append(slices.Clone(n.log), -int(w.epoch)) // the end-of-recovery record
	w.now += time.Second
	v = w.view(n)
	setting := v.SyncForPromotion()
	switch w.bug {
	case bugEmptyPromote:
		setting = pgstate.SyncSetting{}
	case bugRecompute:
		setting.Wait = max(min(setting.Wait, 1), setting.Wait-1)
	}
	toBePromoted(&v)
	if why := Violation(v, Plan{Actions: []Action{Promote{Sync: setting}}}); why != "" {
		w.refused++
		if w.bug == bugNone {
			return "the guard refuses the promotion: " + why
		}
	}
	w.setting, w.possible, w.applied, w.barrier = setting, []pgstate.SyncSetting{setting}, false, 0
	w.note("%s is promoted with %s", n.name, setting)
	return ""
}

// acquired returns the sync key with which the rules let a member take over.
func acquired(v *View, votes []Vote) *SyncState {
	if v.Store.Cluster.Sync.QuorumConfig == nil {
		return leaderOnlySync(v)
	}
	return inheritedSync(v, votes)
}

// runSyncModel runs a model for the given number of steps.
func runSyncModel(seed uint64, bug modelBug, patroni bool, steps int) (*syncModel, string) {
	w := newSyncModel(seed, bug)
	if patroni {
		w.nodes[len(w.nodes)-1].patroni = true
	}
	for range steps {
		if why := w.step(); why != "" {
			return w, why
		}
	}
	return w, ""
}

func TestSyncModel_LosesNoAcknowledgedCommit(t *testing.T) {
	for _, patroni := range []bool{false, true} {
		acks, failovers, confirmed := 0, 0, 0
		for seed := range uint64(250) {
			w, why := runSyncModel(seed, bugNone, patroni, 300)
			if why != "" {
				t.Fatalf("patroni %t, seed %d: %s\n%s", patroni, seed, why, lines(w.trace))
			}
			acks, failovers, confirmed = acks+w.acks, failovers+w.failovers, confirmed+w.confirmed
		}
		if acks == 0 || failovers == 0 || confirmed == 0 {
			t.Errorf("no coverage: %d commits acknowledged, %d failovers, %d sets confirmed", acks, failovers, confirmed)
		}
		t.Logf("patroni %t: %d commits acknowledged, %d failovers, %d sets confirmed", patroni, acks, failovers,
			confirmed)
	}
}

// TestSyncModel_InjectedBugsLoseCommits shows that the model can fail: each bug loses an acknowledged commit in some
// run, and the guard rejects the bugs that are visible in a plan.
func TestSyncModel_InjectedBugsLoseCommits(t *testing.T) {
	for bug, guarded := range map[modelBug]bool{
		bugNoBarrier: false, bugEmptyPromote: true, bugSetFirst: true, bugOneStep: true, bugNotApplied: false,
		bugNotBest:    false,
		bugFromConfig: false, bugLastSetOnly: false, bugNoInherit: false, bugOtherDataID: false, bugRecompute: true,
		bugUnsettled: false, bugDeadBranch: false,
	} {
		t.Run(string(bug), func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(2000) {
				w, why := runSyncModel(seed, bug, false, 300)
				if why == "" {
					continue
				}
				if guarded && w.refused == 0 {
					t.Errorf("the guard refused nothing")
				}
				t.Logf("seed %d: %s", seed, why)
				return
			}
			t.Error("no run lost a commit")
		})
	}
}

func lines(trace []string) string {
	out := ""
	for _, l := range trace {
		out += l + "\n"
	}
	return out
}
