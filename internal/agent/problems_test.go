package agent

import (
	"errors"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// Whoever asks the agent something has it publish anew. That says nothing of its loop, which may hang: then the agent is to be ended.
func TestOnlyTheLoopShowsThatItLives(t *testing.T) {
	a := idle(t, Options{})
	a.Journal.Add(a.view(), election.Plan{Rule: "leader.steady"})
	a.Journal.Alive(a.Now() - time.Hour)
	a.publish()
	if st := a.State(); st.NextLoop > a.Now() {
		t.Errorf("the loop last ran an hour ago, and is expected in %s", st.NextLoop-a.Now())
	}
}

// A new address at which the API cannot listen is no address to tell others.
func TestOthersAreToldWhereTheAPIReallyAnswers(t *testing.T) {
	a := idle(t, Options{})
	a.facts.SetConfig(&config.Config{RestAPI: config.RestAPI{ConnectAddress: "10.0.0.1:8008"}}, config.DefaultDynamic())
	a.opt.Reload = func() (*config.Config, error) {
		return &config.Config{RestAPI: config.RestAPI{ConnectAddress: "10.0.0.1:9009"}}, nil
	}
	for _, tc := range []struct {
		fails error
		want  string
	}{{errors.New("address already in use"), "http://10.0.0.1:8008/patroni"}, {nil, "http://10.0.0.1:9009/patroni"}} {
		if err := a.ReloadNow(); err != nil {
			t.Fatal(err)
		}
		a.NoteRest(config.RestAPI{ConnectAddress: "10.0.0.1:9009"}, tc.fails)
		if got := server.APIURL(a.facts.Config); got != tc.want {
			t.Errorf("%v: got %s, want %s", tc.fails, got, tc.want)
		}
		if told := a.Has("restapi"); told != (tc.fails != nil) {
			t.Errorf("%v: told %t", tc.fails, told)
		}
	}
}
