package kube

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

// proxyCluster has two running proxies, and a third that does not exist yet. The tests write a set of addresses as
// their last digits, such as "01".
type proxyCluster struct {
	server *kubetest.Server
	client *kubeclient.Client
	leader *testMonitor
	// starting lists the addresses that listen but are not ready.
	starting string
}

// testMonitor is the monitor of one member. Its probes fail for the addresses in unreachable.
type testMonitor struct {
	proxyMonitor
	unreachable string
	reported    problemList
}

// newProxyCluster returns the cluster and the monitor of its leader.
func newProxyCluster(t *testing.T) (*proxyCluster, *testMonitor) {
	t.Helper()
	c := &proxyCluster{}
	c.server, c.client = kubetest.New()
	c.server.Objects["/apis/apps/v1/namespaces/db/statefulsets/proxy"] = map[string]any{"spec": map[string]any{"replicas": 3}}
	for i := range 2 {
		name := fmt.Sprintf("proxy-%d", i)
		c.server.Objects["/api/v1/namespaces/db/pods/"+name] = map[string]any{
			"metadata": map[string]any{"name": name, "uid": name, "labels": map[string]any{kubeclient.ServesLabel: "no"}},
			"status":   map[string]any{"podIP": fmt.Sprintf("10.0.0.%d", i)},
		}
	}
	c.leader = c.addMember()
	return c, c.leader
}

func (c *proxyCluster) addMember() *testMonitor {
	m := &testMonitor{}
	m.proxyMonitor = proxyMonitor{
		set: kubeclient.PodSet{API: c.client, Name: "proxy"}, failures: map[string]int{}, problems: &m.reported, log: zap.NewNop(),
		isLeader: func() bool { return c.leader == m },
		probe:    func(_ context.Context, ip string) bool { return !strings.Contains(m.unreachable, ip[len(ip)-1:]) },
		ready:    func(_ context.Context, ip string) bool { return !strings.Contains(c.starting, ip[len(ip)-1:]) },
	}
	return m
}

func (c *proxyCluster) metadata(i int) map[string]any {
	return c.server.Objects[fmt.Sprintf("/api/v1/namespaces/db/pods/proxy-%d", i)]["metadata"].(map[string]any)
}

// endpoints returns the addresses in the Service.
func (c *proxyCluster) endpoints() (addresses string) {
	for i := range 2 {
		if c.metadata(i)["labels"].(map[string]any)[kubeclient.ServesLabel] == "yes" {
			addresses += fmt.Sprint(i)
		}
	}
	return addresses
}

func TestProxyMonitor_ReportsWhenAllProxiesAreUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newProxyCluster(t)
		m.unreachable = "01"
		check := func(name string, leader *testMonitor, duration time.Duration, want int) {
			c.leader = leader
			for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(proxyProbeInterval) {
				m.reconcile(t.Context())
			}
			if len(m.reported) != want {
				t.Errorf("%s: got %v, want %d problems", name, m.reported, want)
			}
		}
		check("standby", nil, 2*proxyProblemDelay, 0)
		check("leader, briefly", m, proxyProblemDelay/2, 0)
		check("leader", m, proxyProblemDelay, 1)
		m.unreachable = "0"
		check("one proxy recovered", m, proxyProbeInterval, 0)
	})
}

// Without a removal, half of all new connections would go to the proxy on a failed node.
func TestProxyMonitor_RemovesUnresponsiveProxyUnlessLast(t *testing.T) {
	c, m := newProxyCluster(t)
	for _, step := range []struct{ name, unreachable, starting, want string }{
		{"one listens but is not ready", "", "1", "0"},
		{"the other misses a probe", "0", "1", "0"},
		{"it fails before its replacement is ready", "0", "1", "0"},
		{"the replacement is ready", "0", "", "1"},
		{"all respond", "", "", "01"},
		{"one probe fails", "1", "", "01"},
		{"two probes fail, and the other has restarted", "1", "0", "01"},
		{"the other is ready again", "1", "", "0"},
		{"all fail, so the leader may be isolated", "01", "", "0"},
		{"all still fail", "01", "", "0"},
		{"all recover", "", "", "01"},
	} {
		m.unreachable, c.starting = step.unreachable, step.starting
		if m.reconcile(t.Context()); c.endpoints() != step.want {
			t.Errorf("%s: the endpoints are %q, want %q", step.name, c.endpoints(), step.want)
		}
	}
}

func TestProxyMonitor_TerminatingProxy(t *testing.T) {
	c, m := newProxyCluster(t)
	m.reconcile(t.Context())
	c.metadata(0)["deletionTimestamp"] = "2030-01-01T00:00:00Z"
	m.unreachable = "1"
	for range proxyFailureThreshold {
		m.reconcile(t.Context())
	}
	if c.endpoints() != "01" {
		t.Errorf("a proxy that was deleted since the last refresh has replaced another: the endpoints are %q", c.endpoints())
	}
	m.unreachable = ""
	if m.reconcile(t.Context()); c.endpoints() != "1" {
		t.Errorf("a terminating proxy that still responds: the endpoints are %q", c.endpoints())
	}
}

// A client that is routed to a vanished address hangs, whereas an empty Service refuses it.
func TestProxyMonitor_LastProxyLeavesWhenItHasStopped(t *testing.T) {
	c, m := newProxyCluster(t)
	m.set.WithSurplus = true
	m.reconcile(t.Context())
	c.server.Objects["/apis/apps/v1/namespaces/db/statefulsets/proxy"] = map[string]any{
		"spec": map[string]any{"replicas": 0}, "status": map[string]any{"replicas": 2},
	}
	for i := range 2 {
		c.metadata(i)["deletionTimestamp"] = "2030-01-01T00:00:00Z"
	}
	for _, step := range []struct{ unreachable, want string }{{"", "01"}, {"1", "0"}, {"01", ""}} {
		m.unreachable = step.unreachable
		for range proxyFailureThreshold {
			m.refreshed = time.Time{}
			m.reconcile(t.Context())
		}
		if c.endpoints() != step.want {
			t.Errorf("%q have stopped: the endpoints are %q, want %q", step.unreachable, c.endpoints(), step.want)
		}
	}
}

// Each side of a partition reaches only its own proxy.
func TestProxyMonitor_PartitionFollowsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := newProxyCluster(t)
		b := c.addMember()
		a.reconcile(t.Context())
		a.unreachable, b.unreachable = "1", "0"
		a.reconcile(t.Context())
		for range 100 {
			for _, m := range []*testMonitor{a, b} {
				if m.reconcile(t.Context()); c.endpoints() != "0" {
					t.Fatalf("the endpoints are %q, want only the leader's proxy", c.endpoints())
				}
			}
			time.Sleep(proxyProbeInterval)
		}
		c.leader = b
		if b.reconcile(t.Context()); c.endpoints() != "1" {
			t.Errorf("after the first probe of the new leader, the endpoints are %q", c.endpoints())
		}
	})
}

func TestProxyMonitor_MembersThatDisagreeNeverEmptyService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, first := newProxyCluster(t)
		first.reconcile(t.Context())
		members, subsets := []*testMonitor{first, c.addMember(), c.addMember()}, []string{"", "0", "1", "01"}
		random, seen := rand.New(rand.NewPCG(1, 2)), map[string]bool{}
		for step := range 2000 {
			m := members[random.IntN(len(members))]
			switch random.IntN(12) {
			case 0:
				c.leader = m
			case 1:
				c.starting = subsets[random.IntN(len(subsets))]
			case 2, 3:
				m.unreachable = subsets[random.IntN(len(subsets))]
			}
			before := c.endpoints()
			m.reconcile(t.Context())
			after := c.endpoints()
			if seen[after] = true; after == "" || after != before && m != c.leader {
				t.Fatalf("step %d: the endpoints changed from %q to %q; by the leader: %t", step, before, after, m == c.leader)
			}
			time.Sleep(proxyProbeInterval / 3)
		}
		if len(seen) != 3 {
			t.Errorf("the endpoints were only ever %v", seen)
		}
	})
}
