package agent

import (
	"errors"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// API requests also publish the state. That must not count as liveness, because an agent whose loop hangs must be
// killed.
func TestLiveness_NotRefreshedByPublish(t *testing.T) {
	a := newIdleAgent(t, Options{})
	a.Journal.Add(a.view(), election.Plan{Rule: "leader.steady"})
	a.Journal.Alive(a.Now() - time.Hour)
	a.publish()
	if st := a.State(); st.NextLoop > a.Now() {
		t.Errorf("loop last ran an hour ago, but its next run is expected in %s", st.NextLoop-a.Now())
	}
}

// A new address must not be published if the API cannot listen on it.
func TestReportRESTReload_PublishesOnlyWorkingAddress(t *testing.T) {
	a := newIdleAgent(t, Options{})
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
		a.ReportRESTReload(config.RestAPI{ConnectAddress: "10.0.0.1:9009"}, tc.fails)
		if got := server.APIURL(a.facts.Config); got != tc.want {
			t.Errorf("%v: got %s, want %s", tc.fails, got, tc.want)
		}
		if reported := a.Has("restapi"); reported != (tc.fails != nil) {
			t.Errorf("error %v: unexpected problem reported = %t", tc.fails, reported)
		}
	}
}
