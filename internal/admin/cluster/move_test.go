package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// A candidate that the sync key excludes is refused before anything is written, with the text that clients match (row
//
func TestValidate_EligibleCandidates(t *testing.T) {
	named := func(standbys ...string) election.SyncState {
		return election.SyncState{ModRevision: 3, Leader: "a", Standbys: standbys}
	}
	changing := election.SyncState{ModRevision: 3, Leader: "a", QuorumConfig: &election.QuorumConfig{
		Sets: []election.VoterSet{{Voters: []pgstate.Voter{{Name: "b", Data: "d"}}, Wait: 1, Quorum: 1}},
	}}
	for _, r := range []struct {
		name     string
		sync     election.SyncState
		move     Move
		eligible string
		reply    string
	}{
		{"asynchronous, no candidate", election.SyncState{}, Move{Leader: "a"}, "b, c", ""},
		{"asynchronous, named candidate", election.SyncState{}, Move{Leader: "a", Candidate: "c"}, "c", ""},
		{"wrong leader", election.SyncState{}, Move{Leader: "b", Candidate: "c"}, "c", "leader name does not match"},
		{"unknown candidate", election.SyncState{}, Move{Leader: "a", Candidate: "x"}, "", "candidate does not exists"},
		{"candidate tagged nofailover", election.SyncState{}, Move{Leader: "a", Candidate: "d"}, "", "switchover is not possible: no good candidates have been found"},
		{"synchronous candidate", named("b"), Move{Leader: "a", Candidate: "b"}, "b", ""},
		{"asynchronous candidate", named("b"), Move{Leader: "a", Candidate: "c"}, "", "candidate name does not match with sync_standby"},
		{"synchronous, no candidate", named("b"), Move{Leader: "a"}, "b", ""},
		{"synchronous standby is missing", named("x"), Move{Leader: "a"}, "", "switchover is not possible: can not find sync_standby"},
		{"strict mode without a standby", named(election.StrictPlaceholder), Move{Leader: "a"}, "", "switchover is not possible: can not find sync_standby"},
		{"voter set is changing", changing, Move{Leader: "a", Candidate: "c"}, "", "candidate name does not match with sync_standby"},
		{"no synchronous standby yet", named(), Move{Leader: "a", Candidate: "c"}, "c", ""},
		{"manual failover to an asynchronous standby", named("b"), Move{Candidate: "c", Failover: true}, "c", ""},
		{"manual failover to the leader", named("b"), Move{Candidate: "a", Failover: true}, "", "failover is not possible: cluster does not have members except leader"},
	} {
		t.Run(r.name, func(t *testing.T) {
			c := &State{Scope: "demo", Cluster: election.Cluster{Leader: election.Leader{Present: true, Name: "a"}, Sync: r.sync}}
			for _, name := range []string{"a", "b", "c", "d"} {
				c.Members = append(c.Members, Member{Member: election.Member{Name: name, State: election.StateRunning, Tags: election.Tags{NoFailover: name == "d"}}})
			}
			reply := ""
			for _, check := range c.Validate(r.move) {
				if check.Severity == problem.Critical {
					reply = check.Reply
					break
				}
			}
			if eligible := JoinNames(c.Eligible(r.move)); eligible != r.eligible || reply != r.reply {
				t.Errorf("got %q, %q; want %q, %q", eligible, reply, r.eligible, r.reply)
			}
		})
	}
}

// Clients depend on the response text and on the status code (rows ).
func TestRefusal_TextAndStatus(t *testing.T) {
	later := time.Unix(9000, 0)
	for _, r := range []struct {
		name       string
		pause      bool
		move       Move
		reply      string
		badRequest bool
	}{
		{"now", false, Move{Leader: "a", Candidate: "b"}, "", false},
		{"unknown candidate", false, Move{Leader: "a", Candidate: "x"}, "candidate does not exists", false},
		{"candidate refuses", false, Move{Leader: "a", Candidate: "unwilling"}, "switchover is not possible: no good candidates have been found", false},
		{"no candidate, one member accepts", false, Move{Leader: "a"}, "", false},
		{"scheduled, candidate refuses now", false, Move{Leader: "a", Candidate: "unwilling", At: later}, "", false},
		{"scheduled, candidate may join later", false, Move{Leader: "a", Candidate: "x", At: later}, "", false},
		{"scheduled, wrong leader", false, Move{Leader: "b", At: later}, "leader name does not match", false},
		{"scheduled while paused", true, Move{Leader: "a", Candidate: "b", At: later}, "Can't schedule switchover in the paused state", true},
		{"no candidate while paused", true, Move{Leader: "a"}, "Switchover is possible only to a specific candidate in a paused state", true},
		{"named candidate while paused", true, Move{Leader: "a", Candidate: "b"}, "", false},
	} {
		c := ledByA()
		c.Members = append(c.Members, Member{Member: election.Member{Name: "unwilling"}})
		c.Config.Pause = r.pause
		if reply, badRequest := c.Refusal(r.move, func(m Member) bool { return m.Name != "unwilling" }); reply != r.reply || badRequest != r.badRequest {
			t.Errorf("%s: got %q, bad request: %t", r.name, reply, badRequest)
		}
	}
}

func TestPendingReasons_HidesLongValues(t *testing.T) {
	why := map[string]pgoptions.Change{"shared_preload_libraries": {Old: "pg_stat_statements", New: "timescaledb"}}
	for limit, want := range map[int]string{0: "shared_preload_libraries: pg_stat_statements->timescaledb", 50: "shared_preload_libraries: [hidden - too long]"} {
		if got := PendingReasons(why, limit, "\n"); got != want {
			t.Errorf("limit %d: got %q, want %q", limit, got, want)
		}
	}
}

func TestValidate_CandidateLacksSlot(t *testing.T) {
	const running, lacks = election.StateRunning, election.DegradedSlotNotReady
	for name, r := range map[string]struct {
		other election.Member
		want  problem.Severity
	}{
		"another standby has it": {election.Member{Name: "c", State: running}, problem.Critical},
		"no standby has it":      {election.Member{Name: "c", State: running, Degraded: lacks}, problem.Warning},
		"the other is down":      {election.Member{Name: "c"}, problem.Warning},
		"the other is excluded":  {election.Member{Name: "d", State: running}, problem.Warning},
	} {
		c := &State{Cluster: election.Cluster{
			Leader: election.Leader{Present: true, Name: "a"},
			Sync:   election.SyncState{ModRevision: 3, Leader: "a", Standbys: []string{"b", "c"}},
		}}
		for _, m := range []election.Member{{Name: "a", State: running}, {Name: "b", State: running, Degraded: lacks}, r.other} {
			c.Members = append(c.Members, Member{Member: m})
		}
		got := c.Validate(Move{Leader: "a", Candidate: "b"})[0]
		if got.Severity != r.want || !strings.Contains(got.Summary, "no valid copy") {
			t.Errorf("%s: got %+v, want severity %v", name, got, r.want)
		}
	}
}
