package vipcheck

import (
	"net"
	"testing"
)

func TestCheck_ReportsOnlyLastingFailures(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var c checker
	_, c.port, _ = net.SplitHostPort(l.Addr().String())
	const held, lost = "127.0.0.1", "127.0.0.2"
	for i, step := range []struct {
		vip  string
		want int
	}{{lost, 0}, {lost, 0}, {held, 0}, {lost, 0}, {lost, 0}, {lost, 1}, {lost, 1}, {"", 0}} {
		if got := c.check(t.Context(), step.vip); len(got) != step.want {
			t.Errorf("step %d: got %v, want %d problems", i, got, step.want)
		}
	}
}
