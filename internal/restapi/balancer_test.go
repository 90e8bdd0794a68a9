package restapi

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/election"
)

func fromHAProxy(state string, sessions int) func(*http.Request) {
	return func(r *http.Request) {
		r.Header.Set(balancerStateHeader,
			fmt.Sprintf("%s; address=10.0.0.1; port=5432; name=be/b; node=lb; weight=1/2; scur=%d/22; qcur=0", state, sessions))
	}
}

// inFakeTime runs f with a server that has no listener.
func inFakeTime(t *testing.T, name string, node Node, f func(t *testing.T, s *Server)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		s := newTestServer(t, node, nil)
		s.startupDeadline = time.Time{}
		synctest.Test(t, func(t *testing.T) { f(t, s) })
	})
}

func TestHeldCheck_RespondsWhenStateDiffers(t *testing.T) {
	promoted := func(st *State) { primaryState(st); st.LeaderRevision = 9 }
	const wait = 250 * time.Millisecond
	for _, tt := range []struct {
		name, target, state string
		sessions            int
		change              func(*State)
		draining            bool
		code                int
		after               time.Duration
	}{
		{name: "still up", target: "/replica?wait=250ms", state: "UP", code: 200, after: wait},
		{name: "still down", target: "/primary?wait=250ms", state: "DOWN", code: 503, after: wait},
		{name: "comes up", target: "/replica?wait=250ms", state: "DOWN 1/2", code: 200},
		{name: "goes down", target: "/primary?wait=250ms", state: "UP 1/2", code: 503},
		{name: "wait is limited", target: "/replica?wait=24h", state: "UP", code: 200, after: maxCheckWait},
		{name: "drain begins", target: "/replica?wait=250ms", state: "UP", draining: true, code: 404},
		{name: "drain continues", target: "/replica?wait=250ms", state: "NOLB", draining: true, code: 404, after: wait},
		{name: "drain ends", target: "/replica?wait=250ms", state: "NOLB", code: 200},
		{name: "drain of another role", target: "/primary?wait=250ms", state: "UP", draining: true, code: 503},
		{name: "Patroni's check", target: "/replica", state: "UP", draining: true, code: 200},
		{name: "promoted with readers", target: "/replica?wait=0s", state: "NOLB", sessions: 1, change: promoted, code: 404},
		{name: "promoted without readers", target: "/replica?wait=0s", state: "NOLB", change: promoted, code: 503},
	} {
		inFakeTime(t, tt.name, newFakeNode(tt.change), func(t *testing.T, s *Server) {
			s.SetDraining(tt.draining)
			start := time.Now()
			got := doRequest(s, http.MethodOptions, tt.target, "", fromHAProxy(tt.state, tt.sessions)).Code
			if took := time.Since(start); got != tt.code || took != tt.after {
				t.Errorf("got %d after %s, want %d after %s", got, took, tt.code, tt.after)
			}
		})
	}
}

func TestHeldCheck_WakesOnChange(t *testing.T) {
	const delay = 33 * time.Millisecond
	for name, tt := range map[string]struct {
		lease time.Duration
		event func(*Server, *fakeNode, chan struct{})
		code  int
	}{
		"new state": {time.Hour, func(_ *Server, n *fakeNode, c chan struct{}) { n.publish(nil); close(c) }, 503},
		"drain":     {time.Hour, func(s *Server, _ *fakeNode, _ chan struct{}) { s.SetDraining(true) }, 404},
		"lease end": {delay + 1, func(_ *Server, n *fakeNode, _ chan struct{}) { n.now.Add(int64(delay + 1)) }, 404},
	} {
		node := newFakeNode(nil).lead(tt.lease)
		inFakeTime(t, name, node, func(t *testing.T, s *Server) {
			superseded := make(chan struct{})
			node.publish(func(st *State) { primaryState(st); st.Superseded = superseded })
			time.AfterFunc(delay, func() { tt.event(s, node, superseded) })
			start := time.Now()
			got := doRequest(s, http.MethodGet, "/primary?wait=1s", "", fromHAProxy("UP", 0)).Code
			if took := time.Since(start); got != tt.code || took.Round(time.Millisecond) != delay {
				t.Errorf("got %d after %s, want %d after %s", got, took, tt.code, delay)
			}
		})
	}
}

func TestHeldCheck_UnconfirmedLeaderKeepsSessions(t *testing.T) {
	node := newFakeNode(primaryState)
	inFakeTime(t, "primary", node, func(t *testing.T, s *Server) {
		core, logs := observer.New(zap.InfoLevel)
		s.log = zap.New(core)
		for _, step := range []struct {
			name        string
			until       election.Instant
			held, plain int
			logged      string
		}{
			{"new leader", at, 404, 503, ""},
			{"first confirmation", at + 1, 200, 200, ""},
			{"late heartbeat", at, 404, 503, "could not confirm leadership"},
			{"next heartbeat", at + 1, 200, 200, "leadership confirmed again"},
			{"late again", at, 404, 503, "could not confirm leadership"},
			{"cut off", at - maxLateness, 503, 503, ""},
			{"demotion", 0, 503, 503, "leadership was not confirmed again"},
		} {
			node.until.Store(int64(step.until))
			for _, state := range []string{"UP", "NOLB", "DOWN"} {
				if got := doRequest(s, http.MethodOptions, "/primary?wait=250ms", "", fromHAProxy(state, 1)).Code; got != step.held {
					t.Errorf("%s: a held check in state %s got %d, want %d", step.name, state, got, step.held)
				}
			}
			if got := doRequest(s, http.MethodGet, "/primary", "").Code; got != step.plain {
				t.Errorf("%s: an ordinary check got %d, want %d", step.name, got, step.plain)
			}
			lines := logs.TakeAll()
			if len(lines) != min(1, len(step.logged)) || len(lines) == 1 && !strings.HasPrefix(lines[0].Message, step.logged) {
				t.Errorf("%s: logged %v, want %q", step.name, lines, step.logged)
			}
		}
	})
}

func TestBalancerUsage_FollowsDrain(t *testing.T) {
	inFakeTime(t, "replica", newFakeNode(nil), func(t *testing.T, s *Server) {
		check := func(state string, sessions int, want BalancerUsage) {
			t.Helper()
			doRequest(s, http.MethodOptions, "/replica?wait=250ms", "", fromHAProxy(state, sessions))
			if got := s.BalancerUsage(); got != want {
				t.Errorf("after %s with %d sessions: got %+v, want %+v", state, sessions, got, want)
			}
		}
		check("DOWN", 0, BalancerUsage{Routing: true})
		s.SetDraining(true)
		check("UP", 0, BalancerUsage{}) // a session may have begun since the count
		check("NOLB", 2, BalancerUsage{Sessions: 2, Counted: true})
		check("NOLB", 0, BalancerUsage{Counted: true})
		check("NOLB", 1, BalancerUsage{Sessions: 1, Counted: true})
		start := time.Now()
		s.AwaitBalancers(t.Context(), func(u BalancerUsage) bool { return u.Sessions == 0 })
		if took := time.Since(start); took <= balancerExpiry || took > balancerExpiry+checkPollInterval {
			t.Errorf("a load balancer that has gone was awaited for %s", took)
		}
	})
}

func TestBalancers_AreBounded(t *testing.T) {
	inFakeTime(t, "flood", newFakeNode(nil), func(t *testing.T, s *Server) {
		flood := func(source int) {
			for name := range 2 * maxBalancersPerSource {
				doRequest(s, http.MethodOptions, "/replica?wait=0s", "", func(r *http.Request) {
					r.RemoteAddr = fmt.Sprintf("10.0.0.%d:1", source)
					r.Header.Set(balancerStateHeader, fmt.Sprintf("UP; name=%d; scur=1/1", name))
				})
			}
		}
		if flood(0); len(s.balancers.users) != maxBalancersPerSource {
			t.Errorf("one address has %d entries", len(s.balancers.users))
		}
		for source := range 40 {
			flood(source)
		}
		if len(s.balancers.users) != maxBalancers {
			t.Errorf("there are %d entries", len(s.balancers.users))
		}
	})
}

func TestWeight_FollowsLag(t *testing.T) {
	node := newFakeNode(nil)
	s := started(t, node, nil)
	for lag, want := range map[election.LSN]string{0: "100%\n", 1<<20 - 1: "100%\n", 5 << 20: "50%\n", 10 << 20: "1%\n", 40 << 20: "1%\n"} {
		node.publish(func(st *State) { st.Server.Replayed -= lag })
		conn, err := net.Dial("tcp", s.Addrs()[0])
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(conn, "GET /pgha/weight?lag=10MB HTTP/1.0\r\n\r\n")
		if got, err := io.ReadAll(conn); string(got) != want {
			t.Errorf("lag %d: got %q, %v, want %q", lag, got, err, want)
		}
		conn.Close()
	}
}
