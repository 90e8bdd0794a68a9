package pooler

import (
	"net"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

func TestStatus_NamesTheKindOfFailure(t *testing.T) {
	address := startPgBouncer(t, wildcard).Address
	_, port, _ := net.SplitHostPort(address)
	frozen, err := net.Listen("tcp", "127.0.0.2:"+port)
	must(t, err)
	defer frozen.Close()
	m := managerOf(config.Poolers{OnMembers: true, Password: config.NewSecret("wrong")}, address)
	m.opts.MemberHosts = func() map[string]string { // the kernel has no route for TCP to a multicast address
		return map[string]string{"127.0.0.1": "a", "127.0.0.2": "b", "127.0.0.3": "c", "224.0.0.1": "d"}
	}
	want := map[string]problem.Code{
		"a": problem.LoginFailed, "b": problem.SlowResponse, "c": problem.ServiceStopped, "d": problem.PortClosed,
	}
	list := m.Status(t.Context())
	if first := publicProblems(list, nil); len(first) > 0 {
		t.Errorf("a single failure is reported: %v", first)
	}
	for _, p := range publicProblems(list, list) {
		if p.Code != want[p.Peer] || !preventsPause(p) {
			t.Errorf("got %#v, want the code %s", p, want[p.Peer])
		}
		delete(want, p.Peer)
	}
	if len(want) > 0 {
		t.Errorf("not reported: %v", want)
	}
}
