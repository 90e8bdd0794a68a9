package dcs_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// voting returns a fixture in which a leads b and c synchronously, both have voted against it, and b is about to take
// over.
func voting(t *testing.T) (*fixture, election.QuorumFailover) {
	t.Helper()
	w := newFixture(t)
	rev := w.lead("a", w.a)
	w.done(dcs.WriteSync(rev, 0, election.SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}, QuorumConfig: quorumConfig("a", 2, "b", "c")}))
	for _, name := range []string{"b", "c"} {
		w.done(dcs.CastVote(w.seen(), vote(w, name)))
	}
	seen := w.seen()
	return w, election.QuorumFailover{
		Over: rev, Votes: seen.Votes, LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "b", NextTimeline: 2},
		Sync: election.SyncState{Leader: "b", QuorumConfig: quorumConfig("b", 2, "b", "c")},
	}
}

func quorumConfig(leader string, quorum int, voters ...string) *election.QuorumConfig {
	set := election.VoterSet{Wait: len(voters) - quorum + 1, Quorum: quorum}
	for _, v := range voters {
		set.Voters = append(set.Voters, pgstate.Voter{Name: v, Data: "data-" + v})
	}
	return &election.QuorumConfig{Epoch: 1, LeaderData: "data-" + leader, Sets: []election.VoterSet{set}}
}

func vote(w *fixture, name string) election.Vote {
	c := w.seen()
	return election.Vote{Name: name, Data: "data-" + name, Epoch: c.LeaderEpoch.Epoch, LeaderRevision: c.LeaderEpoch.ModRevision, Timeline: 1, LSN: 100}
}

func TestQuorumFailover_RefusedAfterAnyChange(t *testing.T) {
	for why, disturb := range map[string]func(*fixture, election.QuorumFailover){
		"a counted vote was withdrawn (hazard 1)": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.WithdrawVote("c", to.Votes[1].ModRevision, to.Over))
		},
		"a counted vote was withdrawn and cast again": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.WithdrawVote("c", to.Votes[1].ModRevision, to.Over))
			w.done(dcs.CastVote(w.seen(), vote(w, "c")))
		},
		"the candidate's vote was cast again": func(w *fixture, _ election.QuorumFailover) { w.done(dcs.CastVote(w.seen(), vote(w, "b"))) },
		"the leader changed the quorum configuration": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.WriteSync(to.Over, w.seen().Sync.ModRevision, election.SyncState{Leader: "a"}))
		},
		"the leader reattached its key": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.ReattachLeader("a", w.a, to.Over, w.seen().LeaderEpoch))
		},
		"the leader released its key": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.ReleaseLeader(to.Over, election.Release{Name: "a"}, nil))
		},
		"a failsafe set was published": func(w *fixture, to election.QuorumFailover) {
			w.done(dcs.WriteFailsafe(to.Over, 0, []election.FailsafeMember{{Name: "a", APIURL: "u"}}))
		},
		"another candidate was faster": func(w *fixture, to election.QuorumFailover) { w.done(dcs.QuorumFailover("c", w.grant(), w.seen(), to)) },
	} {
		w, to := voting(t)
		seen := w.seen()
		disturb(w, to)
		w.refused(why, dcs.QuorumFailover("b", w.b, seen, to))
	}
	w, to := voting(t)
	w.done(dcs.QuorumFailover("b", w.b, w.seen(), to))
	c := w.seen()
	if c.Leader.Name != "b" || c.Leader.Lease != w.b || c.LeaderEpoch.Epoch != 2 || c.LeaderEpoch.ModRevision != c.Leader.ModRevision || c.Sync.Leader != "b" || len(c.Votes) != 2 {
		t.Errorf("got %+v, want b with its own leader epoch and sync key, and unchanged votes", c)
	}
}

func TestQuorumFailover_AbsentKey(t *testing.T) {
	w, to := voting(t)
	seen := w.seen()
	w.done(dcs.ReleaseLeader(to.Over, election.Release{Name: "a"}, nil))
	to.Over = 0
	w.done(dcs.QuorumFailover("b", w.b, seen, to))
	w.refused("the key exists", dcs.QuorumFailover("c", w.grant(), seen, to))
}

func TestWithdrawVote_BlocksLateVote(t *testing.T) {
	w := newFixture(t)
	rev := w.lead("a", w.a)
	late := dcs.CastVote(w.seen(), vote(w, "b")) // sent without a response
	w.done(dcs.WithdrawVote("b", 0, rev))
	w.refused("a vote cast before it was withdrawn", late)
	if got, _ := w.vote("b"); got.Active() || got.ModRevision == 0 {
		t.Errorf("got %+v, want an empty vote key", got)
	}
	w.done(dcs.CastVote(w.seen(), vote(w, "b")))
	w.refused("the same, after another vote", late)
	w.refused("a withdrawal of another vote", dcs.WithdrawVote("b", 0, rev))
	current, _ := w.vote("b")
	w.done(dcs.ReattachLeader("a", w.a, rev, w.seen().LeaderEpoch))
	w.refused("a withdrawal for a leader that was replaced", dcs.WithdrawVote("b", current.ModRevision, rev))
	w.done(dcs.WithdrawVote("b", current.ModRevision, 0))
}

func TestCastVote_RequiresObservedState(t *testing.T) {
	for why, disturb := range map[string]func(*fixture, int64){
		"the leader changed the quorum configuration": func(w *fixture, rev int64) { w.done(dcs.WriteSync(rev, 0, election.SyncState{Leader: "a"})) },
		"the leader reattached its key":               func(w *fixture, rev int64) { w.done(dcs.ReattachLeader("a", w.a, rev, w.seen().LeaderEpoch)) },
		"the key was deleted":                         func(w *fixture, rev int64) { w.done(dcs.ReleaseLeader(rev, election.Release{}, nil)) },
	} {
		w := newFixture(t)
		rev := w.lead("a", w.a)
		txn := dcs.CastVote(w.seen(), vote(w, "b"))
		disturb(w, rev)
		w.refused(why, txn)
	}
}

func TestAcquireLeader_ComparesAndWritesSyncKey(t *testing.T) {
	w := newFixture(t)
	rev := w.lead("a", w.a)
	w.done(dcs.ReleaseLeader(rev, election.Release{Name: "a"}, nil))
	before := w.seen()
	rev = w.lead("a", w.a)
	w.done(dcs.WriteSync(rev, 0, election.SyncState{Leader: "a"}))
	w.done(dcs.ReleaseLeader(rev, election.Release{Name: "a"}, nil))
	before.LeaderEpoch = w.seen().LeaderEpoch
	leaderEpoch := election.LeaderEpoch{Epoch: before.LeaderEpoch.Epoch + 1, Holder: "b"}
	w.refused("a newer quorum configuration exists", dcs.AcquireLeader("b", w.b, before, leaderEpoch, nil))
	w.done(dcs.AcquireLeader("b", w.b, w.seen(), leaderEpoch, &election.SyncState{Leader: "b"}))
	if got := w.value("sync"); got != `{"leader":"b","quorum":0,"sync_standby":null}` {
		t.Errorf("got %s", got)
	}
}

// A candidate that an operator names may become the leader although it lacks commits, and the operator may have changed
// the request.
func TestAcquireLeader_ManualFailoverRequiresObservedRequest(t *testing.T) {
	for _, request := range []election.FailoverRequest{{Candidate: "b"}, {Leader: "a", Candidate: "b"}} {
		w := newFixture(t)
		w.done(dcs.WriteFailover(request))
		before := w.seen()
		w.done(dcs.WriteFailover(election.FailoverRequest{Leader: "a"}))
		leaderEpoch := election.LeaderEpoch{Epoch: before.LeaderEpoch.Epoch + 1, Holder: "b"}
		w.refused("the request was replaced", dcs.AcquireLeader("b", w.b, before, leaderEpoch, nil))
		w.done(dcs.AcquireLeader("b", w.b, w.seen(), leaderEpoch, nil))
	}
}

// A partly invalid quorum configuration must be ignored entirely.
func TestDecodeSync_InvalidQuorumConfig(t *testing.T) {
	good := `{"epoch":1,"leader_data":"d","sets":[{"voters":[{"name":"b","data":"x"},{"name":"c","data":"y"}],"wait":1,"quorum":2}]}`
	decode := func(part string) *election.QuorumConfig {
		value := `{"leader":"a","quorum":1,"sync_standby":"b,c","pgha":` + part + `}`
		return dcs.Decode(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeySync, Value: []byte(value), ModRevision: 7}}}).Sync.QuorumConfig
	}
	if diff := cmp.Diff(1, len(decode(good).Sets)); diff != "" {
		t.Fatal(diff)
	}
	for _, bad := range []string{
		`null`, `5`, `[]`, `{}`, `{"epoch":0,"sets":[]}`, `{"epoch":1}`, `{"epoch":1,"sets":{}}`, `{"epoch":1,"sets":[{}]}`,
		`{"epoch":1,"sets":[{"voters":[],"wait":0,"quorum":1}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":"x"}],"wait":0,"quorum":0}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":"x"}],"wait":0,"quorum":2}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":"x"}],"wait":2,"quorum":1}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":""}],"wait":1,"quorum":1}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b"}],"wait":1,"quorum":1}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":"x"},{"name":"b","data":"y"}],"wait":1,"quorum":2}]}`,
		`{"epoch":1,"sets":[{"voters":["b"],"wait":1,"quorum":1}]}`,
		`{"epoch":1,"sets":[{"voters":[{"name":"b","data":"x"}],"wait":1}]}`,
		`{"epoch":-1,"sets":[]}`,
	} {
		if e := decode(bad); e != nil {
			t.Errorf("%s was read as %+v", bad, e)
		}
	}
	// Patroni keeps its own fields and drops the rest.
	if e := dcs.Decode(dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.KeySync, Value: []byte(`{"leader":"a","quorum":1,"sync_standby":"b,c"}`)}}}).Sync.QuorumConfig; e != nil {
		t.Errorf("unexpected quorum configuration: %+v", e)
	}
}
