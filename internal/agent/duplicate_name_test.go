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

// A machine was copied with all that is on it, and both run. One of the two gives way, whichever came first, and never who leads.
func TestOneOfTwoNamesakesGivesWay(t *testing.T) {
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
		yields, signs bool // in the end
	}{
		{name: "the own key", key: wrote("own", silent.URL), signs: true},
		{name: "no key", signs: true},
		{name: "another one lives", key: wrote("other", answers("a", "other")), yields: true},
		{name: "a Patroni of that name lives", key: wrote("", answers("a", "")), yields: true},
		{name: "this one leads", key: wrote("other", answers("a", "other")), leads: true, signs: true},
		{name: "its writer is gone", key: wrote("other", silent.URL), signs: true},
		{name: "another member has the address by now", key: wrote("other", answers("b", "other")), signs: true},
		{name: "the copy gives this one's address for its own", key: wrote("other", answers("a", "own")), signs: true},
		{name: "a namesake leads, and is silent", leader: election.Leader{Present: true, Name: "a", Lease: 5}},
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
				t.Errorf("before its writer was asked, the key may be written: %t", signs)
			}
			if ask := n.work(&v); (ask != nil) != foreign {
				t.Errorf("its writer is asked: %t", ask != nil)
			} else if ask != nil {
				_ = ask(t.Context())
			}
			if signs, _ := n.ownKey(&v); signs != tc.signs {
				t.Errorf("the key may be written: %t, want %t", signs, tc.signs)
			}
			if gone := errors.Is(n.found(), ErrNamesake); gone != tc.yields || ends != tc.yields {
				t.Errorf("gives way: %v, has the agent end: %t; want %t", n.found(), ends, tc.yields)
			}
			if tc.key.Name == "" {
				return
			}
			// The same at the start, when nobody leads by this agent's word yet.
			s := dcs.Snapshot{KVs: []dcs.KV{{Key: dcs.MemberKey("a"), Value: dcs.EncodeMember(dcs.MemberData{Member: election.Member{APIURL: tc.key.APIURL, PghaVersion: "1", Incarnation: tc.key.Incarnation}})}}}
			if err := n.refuse(t.Context(), s); errors.Is(err, ErrNamesake) != (tc.yields || tc.leads) {
				t.Errorf("at the start: %v", err)
			}
		})
	}
}

// The one that stays tells its operator, who would otherwise have to look at the log of the other.
func TestANamesakeIsToldOfOnce(t *testing.T) {
	n := &namesakes{Tracker: agenttest.Tracker(), name: "a", incarnation: "own"}
	n.askedBy("10.0.0.1", "own") // it found the key of its life before
	if got := problem.Strings(n.Problems()); len(got) != 0 {
		t.Errorf("this agent takes itself for another: %q", got)
	}
	for range 3 { // its service manager starts it again and again
		n.askedBy("10.0.0.9", "other")
	}
	got := problem.Strings(n.Problems())
	if len(got) != 1 || !strings.Contains(got[0], "also uses the member name a ") || !strings.Contains(got[0], "10.0.0.9") {
		t.Errorf("got %q", got)
	}
}

// Each wrote over the other's key, and both asked at their heartbeat: both ended.
func TestOfTwoNamesakesThatAskEachOtherOneStays(t *testing.T) {
	// A capital: that one's question arrives. A small letter: it has the answer, and decides.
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
			t.Errorf("%s: %d give way", order, ended)
		}
	}
}
