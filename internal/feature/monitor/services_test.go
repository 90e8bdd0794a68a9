package monitor

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

func TestEffects_CoverShippedUnits(t *testing.T) {
	files, err := os.ReadDir("../../../deploy/systemd")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		switch name := problem.Service(strings.TrimSuffix(f.Name(), ".service")); name {
		case problem.Agent, "pgha-migration", "pgha-token@", "pgha.sysusers", "pgha-takeover.target", "pgha-patroni.conf":
		default:
			if problem.UnitEffects[name] == "" {
				t.Errorf("the unit %s is not checked", name)
			}
		}
	}
}

func TestUnits_TellStopsFromLoopsAndRestarts(t *testing.T) {
	states := map[byte]string{
		'a': "active", 'i': "inactive", 'f': "failed", 'd': "deactivating", 'q': "inactive\nJob=7",
		'w': "activating\nStatusText=failed: no=space", 'o': "inactive\nUnitFileState=disabled",
	}
	// Each character is one query. S is a stopped service, F a failing one, and E a failing one with its error.
	for _, c := range []struct{ name, agent, states, restarts, want string }{
		{"stop", "a", "aiiiia", "000000", "...SS."},
		{"unclean stop", "a", "afffa", "00000", "...S."},
		{"restart", "a", "addddia", "0000000", "......."},
		{"boot", "a", "qqqqa", "00000", "....."},
		{"shutdown", "d", "iiii", "0000", "...."},
		{"not set up", "a", "oooo", "0000", "...."},
		{"one crash", "a", "awaaa", "00111", "....."},
		{"earlier crashes", "a", "aaaa", "7788", "...."},
		{"fast loop", "a", "awwaaaa", "0135555", "..EEEE."},
		{"slow loop", "a", "aaaaaaaaaaaaaaa", "111222333444444", "......FFFFFFFF."},
		{"manual start in a loop", "a", "wwa", "130", ".E."},
	} {
		history, now, got := units{}, time.Now(), []byte(strings.Repeat(".", len(c.states)))
		for i := range got {
			output := fmt.Sprintf("Id=pgha-agent.service\nActiveState=%s\n\n"+
				"NRestarts=%c\nId=pgha-proxy.service\nUnitFileState=enabled\nActiveState=%s\n",
				states[c.agent[0]], c.restarts[i], states[c.states[i]])
			now = now.Add(feature.TickInterval)
			for _, p := range history.observe(parseUnits(output), "c", now) {
				got[i] = map[string]byte{
					"pgha-proxy is not running on c": 'S', "pgha-proxy keeps failing": 'F',
					"pgha-proxy keeps failing: no=space": 'E',
				}[p.Summary]
			}
		}
		if string(got) != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func listen(t *testing.T, address string) (l net.Listener, number string) {
	t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	_, number, _ = net.SplitHostPort(l.Addr().String())
	return l, number
}

func TestCheckPorts_NamesTheKindOfFailure(t *testing.T) {
	// The kernel has no route for TCP to a multicast address.
	const working, frozen, refusing, down = "127.0.0.1", "127.0.0.2", "127.0.0.3", "224.0.0.1"
	l, number := listen(t, working+":0")
	go func() { _ = (&http.Server{ReadHeaderTimeout: time.Minute}).Serve(l) }()
	listen(t, frozen+":"+number)
	health := port{number, liveRequest}
	if got, _ := health.probe(t.Context(), down); got != problem.PortClosed {
		t.Errorf("got %q for an unreachable port", got)
	}
	for hosts, want := range map[[2]string]string{
		{working, refusing}:  "",
		{refusing, working}:  "service_stopped b",
		{frozen, working}:    "slow_response b",
		{refusing, refusing}: "",
		{down, working}:      "",
	} {
		got := ""
		for _, p := range checkPorts(t.Context(), problem.Proxy, []port{health}, []peer{{"b", hosts[0], "1"}, {"a", hosts[1], "1"}}) {
			got = string(p.Code) + " " + p.Peer
		}
		if got != want {
			t.Errorf("%v: got %q, want %q", hosts, got, want)
		}
	}
}

func TestProbe_WithoutRequestIsNotAccepted(t *testing.T) {
	for range 10 { // the kernel completes the handshake if this process is suspended before it closes the socket
		l, number := listen(t, "127.0.0.1:0")
		if _, err := (port{number: number}).probe(t.Context(), "127.0.0.1"); err != nil {
			t.Fatal(err)
		}
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		first, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_, _ = client.Close(), first.Close()
		if first.RemoteAddr().String() == client.LocalAddr().String() {
			return
		}
	}
	t.Error("the service has accepted every probe")
}

func TestRing_CoversEachRunningMember(t *testing.T) {
	members := []election.Member{{Name: "b", PghaVersion: "1"}, {Name: "patroni", State: election.StateRunning}}
	for _, name := range []string{"d", "a", "c"} {
		members = append(members, election.Member{Name: name, PghaVersion: "1", State: election.StateRunning})
	}
	for self, want := range map[string]string{"a": "c", "c": "d", "d": "a"} {
		if got := ring(members, self)[0].name; got != want {
			t.Errorf("%s checks %s, want %s", self, got, want)
		}
	}
}

func TestStreak_ReportsOnlyLastingFailures(t *testing.T) {
	b, c := []problem.Problem{stopped(problem.Proxy, "b")}, []problem.Problem{stopped(problem.Proxy, "c")}
	var s streak
	for i, step := range []struct {
		found []problem.Problem
		want  int
	}{{b, 0}, {b, 0}, {nil, 0}, {b, 0}, {c, 0}, {c, 0}, {c, 1}, {c, 1}, {nil, 0}} {
		if got := s.lasting(step.found, 2); len(got) != step.want {
			t.Errorf("step %d: got %v, want %d problems", i, got, step.want)
		}
	}
}
