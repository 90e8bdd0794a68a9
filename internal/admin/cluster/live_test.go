package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

func TestAddLive_HeadlineAndLeaderState(t *testing.T) {
	silent := func(name string) Report { return Report{Member: name, Error: "timeout", NoResponse: true} }
	serving := Report{Member: "a", Cluster: &restapi.KnownCluster{Serving: true}}
	standby := Report{Member: "b", Cluster: &restapi.KnownCluster{}}
	failsafe := serving
	failsafe.Now = &restapi.CurrentRule{Problems: []problem.Problem{problem.New(problem.FailsafeActive, "no etcd")}}
	for name, c := range map[string]struct {
		change          func(*State)
		reports         []Report
		remaining       time.Duration
		headline, state string
		severity        problem.Severity
	}{
		"healthy":  {nil, []Report{serving, standby}, 9, "a accepts writes", "running", problem.Info},
		"failsafe": {nil, []Report{failsafe, standby}, 9, "a accepts writes in failsafe mode", "running", problem.Warning},
		"leader is dead": {
			nil,
			[]Report{silent("a"), standby},
			5,
			"leader a is not responding", "not responding, failover in at most 7 s", problem.Critical,
		},
		"leader is dead while paused": {
			func(c *State) { c.Config.Pause = true },
			[]Report{silent("a"), standby},
			5,
			"leader a is not responding", "not responding", problem.Critical,
		},
		"all members are dead": {
			nil,
			[]Report{silent("a"), silent("b"), silent("c")},
			3,
			"leader a is not responding", "not responding", problem.Critical,
		},
		"client is behind a firewall": {
			nil,
			[]Report{silent("a"), silent("b"), silent("c")},
			6,
			"a is the leader according to the consensus store", "running", problem.Warning,
		},
		"leader fails its health check": {
			nil,
			[]Report{{Member: "a", Cluster: &restapi.KnownCluster{}}},
			9,
			"no member accepts writes", "running", problem.Critical,
		},
		"no leader": {
			func(c *State) { c.Leader = election.Leader{} },
			[]Report{standby, {Member: "c", Cluster: &restapi.KnownCluster{OutageMS: 12_300}}},
			0,
			"no member has accepted writes for 12s", "running", problem.Critical,
		},
	} {
		state := ledByA()
		state.Members[0].Role = restapi.RolePrimary
		if state.Config.ttl = 10 * time.Second; c.change != nil {
			c.change(state)
		}
		v := ViewOf(state, "")
		v.AddLive(Live{Reports: c.reports, LeaseRemaining: new(c.remaining * time.Second)})
		if h := v.Headline; h.Text != c.headline || h.Severity != c.severity || h.Writable == (h.Severity == problem.Critical) {
			t.Errorf("%s: got headline %+v", name, h)
		}
		if got := v.Members[0].State; got != c.state {
			t.Errorf("%s: got state %q, want %q", name, got, c.state)
		}
	}
}

func TestAddLive_MergesMissingMembers(t *testing.T) {
	state := ledByA()
	state.Status.RetainSlots = []string{"a", "b", "db_4", "db_5"}
	remembers := func(name string, ms int64) Report {
		return Report{Cluster: &restapi.KnownCluster{Members: []restapi.KnownMember{{Name: name, Missing: true, MissingMS: ms}}}}
	}
	v := ViewOf(state, "")
	v.Problems = Problems(state)
	v.AddLive(Live{
		Now:     time.Date(2031, 5, 4, 2, 0, 0, 0, time.UTC),
		Reports: []Report{remembers("db-4", 5000), remembers("db-4", 60_000), remembers("b", 1000)},
	})
	var got []string
	for _, p := range v.Problems {
		if p.Code == problem.MemberMissing {
			summary, _, _ := strings.Cut(p.Summary, ": ")
			got = append(got, p.Member+" "+summary)
		}
	}
	if want := "db-4 is missing since 01:59:00 UTC, db_5 is missing"; strings.Join(got, ", ") != want || len(v.Missing) != 2 {
		t.Errorf("got %q and %+v, want %q", got, v.Missing, want)
	}
}

func TestEtcdSummary_LearnerDoesNotCountForQuorum(t *testing.T) {
	v := View{FromAgents: true, Etcd: []dcs.StoreMember{
		{Name: "a", Healthy: true}, {Name: "b"}, {Name: "c"}, {Name: "d", Healthy: true, Learner: true},
	}}
	if got, want := v.EtcdSummary(), "2 of 4 members up, 2 voters needed for a quorum: a, d (learner); unreachable: b, c"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// An unsupported version lasts for weeks, so it must not hide a failure or be given as the cause of an outage.
func TestAddLive_OldPatroniHidesNothing(t *testing.T) {
	state := ledByA()
	state.Leader = election.Leader{}
	state.Cluster.Members = []election.Member{{Name: "b", Version: "2.1.7"}, {Name: "c", Version: "2.1.7", PghaVersion: "0.1.0"}}
	oldTool := problem.New(problem.UnsupportedVersion, "too old")
	v := ViewOf(state, "")
	v.AddLive(Live{Reports: []Report{
		{Member: "b", Error: "timeout", NoResponse: true},
		{Member: "c", Now: &restapi.CurrentRule{Problems: []problem.Problem{oldTool}}},
	}})
	var got []string
	for _, p := range v.Problems {
		if p.Code == problem.UnsupportedVersion {
			got = append(got, p.Member+": "+p.Summary)
		}
	}
	if want := "c: too old; b: Patroni 2.1.7 is too old (supported: 3.0 to 4.1)"; strings.Join(got, "; ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !strings.Contains(v.Headline.Reason, "b: is not being promoted") {
		t.Errorf("got the headline %+v for the problems %+v", v.Headline, v.Problems)
	}
}

func TestMissingMembers_OmitsThoseRemovedOnPurpose(t *testing.T) {
	for expected, want := range map[string]string{
		`["a", "b", "db-3"]`: "db-3",
		`["a", "b"]`:         "",
		`["b"]`:              "db-3 db-4", // the list is outdated
		`invalid`:            "db-3 db-4",
	} {
		state := ledByA()
		state.Status.RetainSlots = []string{"a", "b", "db_3", "db_4"}
		state.Snapshot.KVs = []dcs.KV{{Key: string(ExpectedMembers), Value: []byte(expected)}}
		v := ViewOf(state, "")
		v.AddLive(Live{Reports: []Report{{Cluster: &restapi.KnownCluster{Members: []restapi.KnownMember{
			{Name: "db-3", Missing: true, MissingMS: 1}, {Name: "db-4", Missing: true, MissingMS: 1},
		}}}, {}}})
		var got []string
		for _, m := range v.Missing {
			got = append(got, m.Name)
		}
		if strings.Join(got, " ") != want || len(state.MissingMembers()) != len(got) {
			t.Errorf("%s: the view has %q and the store %q, want %q", expected, got, state.MissingMembers(), want)
		}
		// A member that the cluster still waits for is missing in any case.
		state.Status.RetainSlots, state.Failsafe = nil, []election.FailsafeMember{{Name: "db-4"}}
		if got := state.MissingMembers(); len(got) != 1 {
			t.Errorf("%s: with the failsafe set, got %q", expected, got)
		}
	}
}
