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
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi/client"
)

// A host and its clone are both running. One agent exits, regardless of which started first, and it is never the
// leader.
func TestDuplicateName_OneAgentExits(t *testing.T) {
	answers := func(name, life string) string {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"state":"running","patroni":{"name":"`+name+`"},"pgha":{"version":"1","incarnation":"`+life+`"}}`)
		}))
		t.Cleanup(srv.Close)
		return srv.URL + "/patroni"
	}
	silent := httptest.NewServer(nil)
	silent.Close()
	peers, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	wrote := func(life, url string) election.Member {
		return election.Member{Name: "a", Incarnation: life, APIURL: url, ModRevision: 9, Lease: 5}
	}
	for _, tc := range []struct {
		name          string
		key           election.Member
		leads         bool
		leader        election.Leader
		yields, signs bool // expected after the probe
	}{
		{name: "key written by this agent", key: wrote("own", silent.URL), signs: true},
		{name: "no key", signs: true},
		{name: "duplicate is running", key: wrote("other", answers("a", "other")), yields: true},
		{name: "Patroni with the same name is running", key: wrote("", answers("a", "")), yields: true},
		{name: "this agent is the leader", key: wrote("other", answers("a", "other")), leads: true, signs: true},
		{name: "writer of the key is unreachable", key: wrote("other", silent.URL), signs: true},
		{name: "address now belongs to another member", key: wrote("other", answers("b", "other")), signs: true},
		{name: "clone publishes this agent's address", key: wrote("other", answers("a", "own")), signs: true},
		{name: "unreachable duplicate is the leader", leader: election.Leader{Present: true, Name: "a", Lease: 5}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ends := false
			n := &namesakes{
				Tracker: agenttest.Tracker(), client: peers, name: "a", incarnation: "own",
				written: func() int64 { return 7 }, leads: func() bool { return tc.leads }, giveWay: func() { ends = true },
			}
			v := election.View{Self: election.Self{Name: "a"}, Lease: 1}
			v.Store.Cluster.Leader = tc.leader
			if tc.key.Name != "" {
				v.Store.Cluster.Members = []election.Member{tc.key}
			}
			foreign := tc.key.Incarnation != "own" && tc.key.Name != ""
			if signs, _ := n.ownKey(&v); signs != (tc.signs && !foreign) {
				t.Errorf("before the probe: unexpected mayWrite = %t", signs)
			}
			if ask := n.work(&v); (ask != nil) != foreign {
				t.Errorf("unexpected probe due = %t", ask != nil)
			} else if ask != nil {
				_ = ask(t.Context())
			}
			if signs, _ := n.ownKey(&v); signs != tc.signs {
				t.Errorf("mayWrite = %t, want %t", signs, tc.signs)
			}
			if gone := errors.Is(n.found(), ErrNamesake); gone != tc.yields || ends != tc.yields {
				t.Errorf("got error %v and stopped = %t, want exit = %t", n.found(), ends, tc.yields)
			}
			if tc.key.Name == "" {
				return
			}
			// Repeat the check at startup, when this agent cannot be the leader yet.
			s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.MemberKey("a"), Value: dcs.EncodeMember(dcs.MemberData{Member: election.Member{APIURL: tc.key.APIURL, PghaVersion: "1", Incarnation: tc.key.Incarnation}})}}}
			if err := n.refuse(t.Context(), s); errors.Is(err, ErrNamesake) != (tc.yields || tc.leads) {
				t.Errorf("at startup: unexpected result %v", err)
			}
		})
	}
}

// The surviving agent reports the duplicate, which would otherwise appear only in the duplicate's log.
func TestDuplicateName_ReportedOnce(t *testing.T) {
	n := &namesakes{Tracker: agenttest.Tracker(), name: "a", incarnation: "own"}
	n.askedBy("10.0.0.1", "own") // the agent found the key of its previous incarnation
	if got := problem.Strings(n.Problems()); len(got) != 0 {
		t.Errorf("agent reported itself as a duplicate: %q", got)
	}
	for range 3 { // a service manager restarts the duplicate repeatedly
		n.askedBy("10.0.0.9", "other")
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
		agents := map[rune]*namesakes{}
		lives, ended := map[rune]error{}, 0
		for _, who := range "ab" {
			agents[who] = &namesakes{Tracker: agenttest.Tracker(), name: "n", incarnation: string(who), leads: func() bool { return false }, giveWay: func() { ended++ }}
		}
		for _, step := range order {
			who := unicode.ToLower(step)
			other := 'a' + 'b' - who
			switch {
			case step == who:
				agents[who].decide(election.Member{Incarnation: string(other), ModRevision: 9}, lives[who])
			case agents[other].askedBy("10.0.0.9", string(who)):
				lives[who] = ErrNamesake
			}
		}
		if ended != 1 {
			t.Errorf("order %s: %d agents exited, want 1", order, ended)
		}
	}
}
