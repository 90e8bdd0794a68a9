package agent

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"unicode"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A host and its clone are both running. One agent exits, regardless of which started first, and it is never the
// leader.
func TestDuplicateName_OneAgentExits(t *testing.T) {
	serve := func(name, incarnation string) string {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"state":"running","patroni":{"name":"`+name+`"},"pgha":{"version":"1","incarnation":"`+incarnation+`"}}`)
		}))
		t.Cleanup(srv.Close)
		return srv.URL + "/patroni"
	}
	unreachable := "http://" + pgtest.FreeAddress(t)
	peers, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	memberKey := func(incarnation, url string) election.Member {
		return election.Member{Name: "a", Incarnation: incarnation, APIURL: url, ModRevision: 9, Lease: 5}
	}
	for _, tc := range []struct {
		name            string
		key             election.Member
		isLeader        bool
		leader          election.Leader
		exits, mayWrite bool // expected after the probe
	}{
		{name: "key written by this agent", key: memberKey("own", unreachable), mayWrite: true},
		{name: "no key", mayWrite: true},
		{name: "duplicate is running", key: memberKey("other", serve("a", "other")), exits: true},
		{name: "Patroni with the same name is running", key: memberKey("", serve("a", "")), exits: true},
		{name: "this agent is the leader", key: memberKey("other", serve("a", "other")), isLeader: true, mayWrite: true},
		{name: "writer of the key is unreachable", key: memberKey("other", unreachable), mayWrite: true},
		{name: "address now belongs to another member", key: memberKey("other", serve("b", "other")), mayWrite: true},
		{name: "clone publishes this agent's address", key: memberKey("other", serve("a", "own")), mayWrite: true},
		{name: "unreachable duplicate is the leader", leader: election.Leader{Present: true, Name: "a", Lease: 5}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stopped := false
			n := &duplicateNames{
				Tracker: agenttest.Tracker(), client: peers, name: "a", incarnation: "own",
				written: func() int64 { return 7 }, isLeader: func() bool { return tc.isLeader },
				stop: func() { stopped = true },
			}
			v := election.View{Self: election.Self{Name: "a"}, Lease: 1}
			v.Store.Cluster.Leader = tc.leader
			if tc.key.Name != "" {
				v.Store.Cluster.Members = []election.Member{tc.key}
			}
			foreign := tc.key.Incarnation != "own" && tc.key.Name != ""
			if mayWrite, _ := n.checkMemberKey(&v); mayWrite != (tc.mayWrite && !foreign) {
				t.Errorf("before the probe: unexpected mayWrite = %t", mayWrite)
			}
			if probe := n.work(&v); (probe != nil) != foreign {
				t.Errorf("unexpected probe due = %t", probe != nil)
			} else if probe != nil {
				_ = probe(t.Context())
			}
			if mayWrite, _ := n.checkMemberKey(&v); mayWrite != tc.mayWrite {
				t.Errorf("mayWrite = %t, want %t", mayWrite, tc.mayWrite)
			}
			if isDuplicate := errors.Is(n.err(), ErrDuplicateName); isDuplicate != tc.exits || stopped != tc.exits {
				t.Errorf("got error %v and stopped = %t, want exit = %t", n.err(), stopped, tc.exits)
			}
			if tc.key.Name == "" {
				return
			}
			// Repeat the check at startup, when this agent cannot be the leader yet.
			s := dcs.Snapshot{
				KVs: []dcs.KV{
					{
						Key: dcs.MemberKey("a"),
						Value: dcs.EncodeMember(dcs.MemberData{
							Member: election.Member{
								APIURL: tc.key.APIURL, PghaVersion: "1", Incarnation: tc.key.Incarnation,
							},
						}),
					},
				},
			}
			if err := n.checkAtStartup(t.Context(), s); errors.Is(err, ErrDuplicateName) != (tc.exits || tc.isLeader) {
				t.Errorf("at startup: unexpected result %v", err)
			}
		})
	}
}

// The surviving agent reports the duplicate, which would otherwise appear only in the duplicate's log.
func TestDuplicateName_ReportedOnce(t *testing.T) {
	n := &duplicateNames{Tracker: agenttest.Tracker(), name: "a", incarnation: "own"}
	n.probedBy("10.0.0.1", "own") // the agent found the key of its previous incarnation
	if got := problem.Strings(n.Problems()); len(got) != 0 {
		t.Errorf("agent reported itself as a duplicate: %q", got)
	}
	for range 3 { // a service manager restarts the duplicate repeatedly
		n.probedBy("10.0.0.9", "other")
	}
	got := problem.Strings(n.Problems())
	if len(got) != 1 || !strings.Contains(got[0], "also uses the member name a ") || !strings.Contains(got[0], "10.0.0.9") {
		t.Errorf("got %q, want one problem with the name and address of the duplicate", got)
	}
}

// Regression test: each agent overwrote the other's key, both probed at the same time, and both exited.
func TestDuplicateName_MutualProbesLeaveOneAgent(t *testing.T) {
	// An uppercase letter is the arrival of that agent's probe. A lowercase letter is its handling of the response.
	for _, order := range []string{"AaBb", "BbAa", "ABab", "ABba", "BAab", "BAba"} {
		agents := map[rune]*duplicateNames{}
		conflicts, ended := map[rune]error{}, 0
		for _, id := range "ab" {
			agents[id] = &duplicateNames{
				Tracker: agenttest.Tracker(), name: "n", incarnation: string(id),
				isLeader: func() bool { return false }, stop: func() { ended++ },
			}
		}
		for _, step := range order {
			id := unicode.ToLower(step)
			other := 'a' + 'b' - id
			switch {
			case step == id:
				agents[id].resolve(election.Member{Incarnation: string(other), ModRevision: 9}, conflicts[id])
			case agents[other].probedBy("10.0.0.9", string(id)):
				conflicts[id] = ErrDuplicateName
			}
		}
		if ended != 1 {
			t.Errorf("order %s: %d agents exited, want 1", order, ended)
		}
	}
}

func TestCheckSlotName_RefusesRunningMemberWithSameSlot(t *testing.T) {
	peers, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	long := strings.Repeat("n", 63)
	for _, tc := range []struct {
		own, other, responds string
		refused              bool
	}{
		{long + "1", long + "2", long + "2", true},
		{"node-1", "node.1", "node.1", true},
		{"Node", "node", "node", true},
		{"Node", "node", "Node", false}, // this member was renamed
		{"1" + long, "2" + long, "2" + long, false},
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"patroni":{"name":"`+tc.responds+`"}}`)
		}))
		n := &duplicateNames{client: peers, name: tc.own}
		err := n.checkSlotName(t.Context(), []election.Member{{Name: tc.other, APIURL: srv.URL + "/patroni"}})
		if srv.Close(); errors.Is(err, ErrDuplicateName) != tc.refused {
			t.Errorf("%s beside %s: %v", tc.own, tc.other, err)
		}
	}
}
