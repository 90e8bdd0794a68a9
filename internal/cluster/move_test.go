package cluster

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// What the sync key bars is refused before anything is written, in the words that programs look for (row R-107).
func TestWhoMayLeadNext(t *testing.T) {
	named := func(standbys ...string) election.SyncState {
		return election.SyncState{ModRevision: 3, Leader: "a", Standbys: standbys}
	}
	changing := election.SyncState{ModRevision: 3, Leader: "a", QuorumConfig: &election.QuorumConfig{
		Sets: []election.VoterSet{{Voters: []election.Voter{{Name: "b", Data: "d"}}, Wait: 1, Quorum: 1}},
	}}
	for _, r := range []struct {
		name  string
		sync  election.SyncState
		move  Move
		fit   string
		reply string
	}{
		{"asynchronous, to anybody", election.SyncState{}, Move{Leader: "a"}, "b, c", ""},
		{"asynchronous, to one", election.SyncState{}, Move{Leader: "a", Candidate: "c"}, "c", ""},
		{"from somebody else", election.SyncState{}, Move{Leader: "b", Candidate: "c"}, "c", "leader name does not match"},
		{"to nobody of this cluster", election.SyncState{}, Move{Leader: "a", Candidate: "x"}, "", "candidate does not exists"},
		{"to one that must not lead", election.SyncState{}, Move{Leader: "a", Candidate: "d"}, "", "switchover is not possible: no good candidates have been found"},
		{"to a synchronous standby", named("b"), Move{Leader: "a", Candidate: "b"}, "b", ""},
		{"to another", named("b"), Move{Leader: "a", Candidate: "c"}, "", "candidate name does not match with sync_standby"},
		{"to whoever is synchronous", named("b"), Move{Leader: "a"}, "b", ""},
		{"whose synchronous standby is gone", named("x"), Move{Leader: "a"}, "", "switchover is not possible: can not find sync_standby"},
		{"strict, and nobody is synchronous", named(election.StrictPlaceholder), Move{Leader: "a"}, "", "switchover is not possible: can not find sync_standby"},
		{"while the set changes", changing, Move{Leader: "a", Candidate: "c"}, "", "candidate name does not match with sync_standby"},
		{"while there is no set yet", named(), Move{Leader: "a", Candidate: "c"}, "c", ""},
		{"a failover by hand goes anywhere", named("b"), Move{Candidate: "c", Failover: true}, "c", ""},
		{"but not to the leader", named("b"), Move{Candidate: "a", Failover: true}, "", "failover is not possible: cluster does not have members except leader"},
	} {
		t.Run(r.name, func(t *testing.T) {
			c := &State{Scope: "demo", Cluster: election.Cluster{Leader: election.Leader{Present: true, Name: "a"}, Sync: r.sync}}
			for _, name := range []string{"a", "b", "c", "d"} {
				c.Members = append(c.Members, Member{Member: election.Member{Name: name, State: election.StateRunning, Tags: election.Tags{NoFailover: name == "d"}}})
			}
			reply := ""
			for _, check := range c.Judge(r.move) {
				if check.Level == Stop {
					reply = check.Reply
					break
				}
			}
			if fit := JoinNames(c.Eligible(r.move)); fit != r.fit || reply != r.reply {
				t.Errorf("got %q, %q; want %q, %q", fit, reply, r.fit, r.reply)
			}
		})
	}
}

// Programs look for the words and for whether it may be asked at all (rows ).
func TestHowAMoveIsRefused(t *testing.T) {
	later := time.Unix(9000, 0)
	for _, r := range []struct {
		name  string
		pause bool
		move  Move
		reply string
		now   bool
	}{
		{"now", false, Move{Leader: "a", Candidate: "b"}, "", false},
		{"to nobody of this cluster", false, Move{Leader: "a", Candidate: "x"}, "candidate does not exists", false},
		{"to one that would not lead", false, Move{Leader: "a", Candidate: "unwilling"}, "switchover is not possible: no good candidates have been found", false},
		{"to anybody, and one would lead", false, Move{Leader: "a"}, "", false},
		{"later, to one that would not lead now", false, Move{Leader: "a", Candidate: "unwilling", At: later}, "", false},
		{"later, by when it may be one", false, Move{Leader: "a", Candidate: "x", At: later}, "", false},
		{"later, from somebody else", false, Move{Leader: "b", At: later}, "leader name does not match", false},
		{"later, in a pause", true, Move{Leader: "a", Candidate: "b", At: later}, "Can't schedule switchover in the paused state", true},
		{"to anybody, in a pause", true, Move{Leader: "a"}, "Switchover is possible only to a specific candidate in a paused state", true},
		{"to one, in a pause", true, Move{Leader: "a", Candidate: "b"}, "", false},
	} {
		c := ledByA()
		c.Members = append(c.Members, Member{Member: election.Member{Name: "unwilling"}})
		c.Config.Pause = r.pause
		if reply, now := c.Refusal(r.move, func(m Member) bool { return m.Name != "unwilling" }); reply != r.reply || now != r.now {
			t.Errorf("%s: got %q, at once: %t", r.name, reply, now)
		}
	}
}

func TestALongReasonForARestartIsHiddenInATable(t *testing.T) {
	why := map[string]dcs.ParameterChange{"shared_preload_libraries": {OldValue: "pg_stat_statements", NewValue: "timescaledb"}}
	for limit, want := range map[int]string{0: "shared_preload_libraries: pg_stat_statements->timescaledb", 50: "shared_preload_libraries: [hidden - too long]"} {
		if got := PendingReasons(why, limit, "\n"); got != want {
			t.Errorf("at most %d: %q, want %q", limit, got, want)
		}
	}
}
