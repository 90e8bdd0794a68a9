package kube

import (
	"strings"
	"testing"
)

func TestPoolers_ListsThoseThatMayHaveClients(t *testing.T) {
	c, m := newProxyCluster(t)
	s, poolers := c.server, newPoolers(c.client, "proxy")
	poolers.probe = m.probe
	check := func(step, want string) {
		t.Helper()
		if got, err := poolers.Addresses(t.Context()); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, %v; want %q", step, got, err, want)
		}
	}
	s.Down = true
	if got, err := poolers.Addresses(t.Context()); err == nil {
		t.Errorf("got %q without any response of the API server", got)
	}
	s.Down = false
	check("outside the Service, but responding", "10.0.0.0:6432 10.0.0.1:6432")
	m.reconcile(t.Context())
	m.unreachable = "1"
	check("unresponsive, but still in the Service", "10.0.0.0:6432 10.0.0.1:6432")
	for range proxyFailureThreshold {
		m.reconcile(t.Context())
	}
	check("removed from the Service", "10.0.0.0:6432")
	s.Down = true
	check("API server down", "10.0.0.0:6432")
}
