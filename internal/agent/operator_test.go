package agent

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

func TestQuorumCommitIsRefusedBesideAPatroniThatDoesNotKnowIt(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		mode, before config.SyncMode
		other        election.Member
		refused      bool
	}{
		{"beside an old one", config.SyncQuorum, config.SyncOn, election.Member{Name: "b", Version: "3.3.2"}, true},
		{"beside one of unknown age", config.SyncQuorum, config.SyncOff, election.Member{Name: "b"}, true},
		{"beside a new one", config.SyncQuorum, config.SyncOff, election.Member{Name: "b", Version: "4.0.1"}, false},
		{"beside our own", config.SyncQuorum, config.SyncOff, election.Member{Name: "b", Version: "4.1.4", PghaVersion: "1"}, false},
		{"it was on before", config.SyncQuorum, config.SyncQuorum, election.Member{Name: "b", Version: "3.3.2"}, false},
		{"a mode that all know", config.SyncOn, config.SyncOff, election.Member{Name: "b", Version: "3.3.2"}, false},
	} {
		why := tooNewForPatroni(tc.mode, tc.before, []election.Member{tc.other})
		if (why != "") != tc.refused || tc.refused && !strings.Contains(why, "runs b") {
			t.Errorf("%s: got %q, want refused %t", tc.name, why, tc.refused)
		}
	}
}

func TestAShortTTLIsRefusedBesideAPatroni(t *testing.T) {
	t.Parallel()
	pgha, patroni := election.Member{Name: "a", PghaVersion: "1"}, election.Member{Name: "b"}
	for _, tc := range []struct {
		name        string
		ttl, before time.Duration
		members     []election.Member
		refused     bool
	}{
		{"among pgha members", 10 * time.Second, 30 * time.Second, []election.Member{pgha}, false},
		{"beside a Patroni", 19 * time.Second, 30 * time.Second, []election.Member{pgha, patroni}, true},
		{"as long as a Patroni's", 20 * time.Second, 30 * time.Second, []election.Member{pgha, patroni}, false},
		{"as short as before", 10 * time.Second, 10 * time.Second, []election.Member{pgha, patroni}, false},
	} {
		why := tooShortForPatroni(tc.ttl, tc.before, tc.members)
		if (why != "") != tc.refused || tc.refused && !strings.Contains(why, "runs b") {
			t.Errorf("%s: got %q, want refused %t", tc.name, why, tc.refused)
		}
	}
}

// The leader refuses, and this agent sees only that the request is gone (row R-108).
func TestARefusalByAnotherMemberIsNotWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := idle(t, Options{})
		leader := election.Leader{Present: true, Name: "b", ModRevision: 5}
		a.facts.With(func(f *server.Facts) { f.Known.Revision, f.Known.Cluster.Leader = 11, leader })
		req := restapi.SwitchoverRequest{Leader: "b", Candidate: "c"}
		if r := a.awaitSwitchover(t.Context(), leader, req, time.Now(), 10); r.Code != http.StatusServiceUnavailable || !strings.HasPrefix(r.Text, "Switchover failed: b refused") {
			t.Errorf("refused: %+v", r)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if r := a.awaitSwitchover(ctx, leader, req, time.Now(), 12); !strings.Contains(r.Text, "unknown") {
			t.Errorf("not seen yet: %+v", r)
		}
	})
}

func TestWhoIsAskedWhetherItMayLeadItselfGoesByItsTags(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		tags config.Tags
		may  bool
	}{
		{nil, true},
		{config.Tags{"nofailover": true}, false},
		{config.Tags{"failover_priority": 0}, false},
		{config.Tags{"failover_priority": 0, "nofailover": false}, true}, // nofailover wins
	} {
		a := idle(t, Options{Config: &config.Config{Name: "a", Tags: tc.tags}})
		a.facts.With(func(f *server.Facts) { f.Answering = true })
		if got := a.wouldLead(t.Context(), election.Member{Name: "a"}, true); got != tc.may {
			t.Errorf("%v: got %t", tc.tags, got)
		}
	}
}

// Only a primary finds out whether the other cluster has everything; nobody would ask otherwise.
func TestAClusterWithoutAPrimaryBecomesNoStandbyCluster(t *testing.T) {
	section, known := &config.StandbyCluster{Host: "far"}, []election.Member{{Name: "a", Role: "primary"}, {Name: "b", Role: "replica"}}
	for _, c := range []struct {
		name            string
		section, before *config.StandbyCluster
		leader          string
		refused         bool
	}{
		{name: "a primary leads", section: section, leader: "a"},
		{name: "nobody leads", section: section, refused: true},
		{name: "a standby has just won the key", section: section, leader: "b", refused: true},
		{name: "a person gives up what only this cluster has", section: &config.StandbyCluster{Host: "far", GivesUp: 3}},
		{name: "it is one", section: section, before: section},
		{name: "it is to be none", before: section},
	} {
		why := whyNotStepDown(c.section, c.before, election.Cluster{Members: known, Leader: election.Leader{Present: c.leader != "", Name: c.leader}})
		if (why != "") != c.refused {
			t.Errorf("%s: %q", c.name, why)
		}
	}
}
