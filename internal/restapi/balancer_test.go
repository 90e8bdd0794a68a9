package restapi

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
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
	promoted := func(st *api.State) { primaryState(st); st.LeaderRevision = 9 }
	lagging, stale := func(st *api.State) { st.Freshness = api.Lagging }, func(st *api.State) { st.Freshness = api.Stale }
	const wait, period, ticked = 250 * time.Millisecond, 400 * time.Millisecond, "?wait=250ms&period=400ms"
	for _, tt := range []struct {
		name, target, state string
		sessions            int
		change              func(*api.State)
		draining            bool
		code                int
		after               time.Duration
	}{
		{name: "still up", target: "/replica?wait=250ms", state: "UP", code: 200, after: wait},
		{name: "still down", target: "/primary?wait=250ms", state: "DOWN", code: 503, after: wait},
		{name: "comes up", target: "/replica?wait=250ms", state: "DOWN 1/2", code: 200},
		{name: "goes down", target: "/primary?wait=250ms", state: "UP 1/2", code: 503},
		{name: "wait is limited", target: "/replica?wait=24h", state: "UP", code: 200, after: maxCheckWait},
		// The fake clock starts at a multiple of each period.
		{name: "tick before wait", target: "/replica?wait=250ms&period=100ms", state: "UP", code: 200, after: wait * 2 / 5},
		{name: "tick after wait", target: "/replica" + ticked, state: "UP", code: 200, after: wait},
		{name: "down until tick", target: "/primary" + ticked, state: "DOWN", code: 503, after: period},
		{name: "down with sessions", target: "/primary" + ticked, state: "DOWN", sessions: 1, code: 503, after: wait},
		{name: "comes up before tick", target: "/replica" + ticked, state: "DOWN", code: 200},
		{name: "period is limited", target: "/primary?wait=250ms&period=24h", state: "DOWN", code: 503, after: maxCheckWait},
		{name: "negative period", target: "/primary?wait=250ms&period=-1s", state: "DOWN", code: 503, after: wait},
		{name: "drain begins", target: "/replica?wait=250ms", state: "UP", draining: true, code: 404},
		{name: "drain continues", target: "/replica?wait=250ms", state: "NOLB", draining: true, code: 404, after: wait},
		{name: "drain ends", target: "/replica?wait=250ms", state: "NOLB", code: 200},
		{name: "drain of another role", target: "/primary?wait=250ms", state: "UP", draining: true, code: 503},
		{name: "Patroni's check", target: "/replica", state: "UP", draining: true, code: 200},
		{name: "lagging", target: "/replica?wait=250ms", state: "UP", change: lagging, code: 404},
		{name: "stale", target: "/replica?wait=250ms", state: "NOLB", sessions: 1, change: stale, code: 503},
		{name: "stale, in Patroni's check", target: "/replica", state: "UP", change: stale, code: 200},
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
		"new state":      {time.Hour, func(_ *Server, n *fakeNode, c chan struct{}) { n.publish(nil); close(c) }, 503},
		"drain":          {time.Hour, func(s *Server, _ *fakeNode, _ chan struct{}) { s.SetDraining(true) }, 404},
		"late heartbeat": {delay + 1, func(_ *Server, n *fakeNode, _ chan struct{}) { n.now.Add(int64(delay + 1)) }, 404},
	} {
		node := newFakeNode(nil).lead(tt.lease)
		inFakeTime(t, name, node, func(t *testing.T, s *Server) {
			superseded := make(chan struct{})
			node.publish(func(st *api.State) {
				primaryState(st)
				st.LeaderRevision = 9
				st.Superseded = superseded
			})
			time.AfterFunc(delay, func() { tt.event(s, node, superseded) })
			start := time.Now()
			got := doRequest(s, http.MethodGet, "/primary?wait=1s", "", fromHAProxy("UP", 0)).Code
			if took := time.Since(start); got != tt.code || took.Round(time.Millisecond) != delay {
				t.Errorf("got %d after %s, want %d after %s", got, took, tt.code, delay)
			}
		})
	}
}

func TestHeldCheck_LeaderKeepsSessionsUntilLeaseEnds(t *testing.T) {
	for _, tt := range []struct {
		name        string
		until       election.Instant
		revision    int64
		held, plain int
	}{
		{"confirmed", at + 1, 9, 200, 200},
		{"late heartbeat", at, 9, 404, 503},
		{"cut off", at - 15*time.Second, 9, 404, 503},
		{"stalled server", 0, 9, 404, 503},
		{"lease is over", 0, 0, 503, 503},
	} {
		node := newFakeNode(func(st *api.State) {
			primaryState(st)
			st.LeaderRevision = tt.revision
		})
		node.until.Store(int64(tt.until))
		inFakeTime(t, tt.name, node, func(t *testing.T, s *Server) {
			for _, state := range []string{"UP", "NOLB", "DOWN"} {
				got := doRequest(s, http.MethodOptions, "/primary?wait=250ms", "", fromHAProxy(state, 1)).Code
				if got != tt.held {
					t.Errorf("a held check in state %s got %d, want %d", state, got, tt.held)
				}
			}
			if got := doRequest(s, http.MethodGet, "/primary", "").Code; got != tt.plain {
				t.Errorf("an ordinary check got %d, want %d", got, tt.plain)
			}
		})
	}
}

func TestBalancerUsage_FollowsDrain(t *testing.T) {
	inFakeTime(t, "replica", newFakeNode(nil), func(t *testing.T, s *Server) {
		check := func(state string, sessions int, want api.BalancerUsage) {
			t.Helper()
			doRequest(s, http.MethodOptions, "/replica?wait=250ms", "", fromHAProxy(state, sessions))
			if got := s.BalancerUsage(); got != want {
				t.Errorf("after %s with %d sessions: got %+v, want %+v", state, sessions, got, want)
			}
		}
		check("DOWN", 0, api.BalancerUsage{Routing: true})
		s.SetDraining(true)
		check("UP", 0, api.BalancerUsage{}) // a session may have begun since the count
		check("NOLB", 2, api.BalancerUsage{Sessions: 2, Counted: true})
		check("NOLB", 0, api.BalancerUsage{Counted: true})
		check("NOLB", 1, api.BalancerUsage{Sessions: 1, Counted: true})
		start := time.Now()
		s.AwaitBalancers(t.Context(), func(u api.BalancerUsage) bool { return u.Sessions == 0 })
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
	for lag, want := range map[pgstate.LSN]string{0: "100%\n", 1<<20 - 1: "100%\n", 5 << 20: "50%\n", 10 << 20: "1%\n", 40 << 20: "1%\n"} {
		node.publish(func(st *api.State) { st.Server.Replayed -= lag })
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
