package kube

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// Kubernetes needs almost a minute to detect a failed node, and keeps routing new connections to that node's proxy in
// the meantime. The agents therefore probe the proxies and remove an unresponsive one from the Service. Any agent may
// remove a proxy, because the leader may have failed with the same node. Only the leader adds proxies.

// servesLabel is "yes" from a proxy's first successful probe until it fails or terminates. The Service selects on this
// label and ignores readiness.
const servesLabel = "serves"

const (
	proxyProbeInterval = 400 * time.Millisecond
	// proxyFailureThreshold is the number of consecutive failed probes after which a proxy is removed.
	proxyFailureThreshold = 2
	// proxyProblemDelay is how long all proxies must be unreachable before the leader reports a problem. A proxy has
	// an address some seconds before it listens.
	proxyProblemDelay = 20 * time.Second
)

// The ports that MonitorProxies probes. They serve metrics, so that a probe opens no database connection.
const (
	HAProxyProbePort = "7000"
	PoolerProbePort  = "9127"
)

// MonitorProxies maintains the Service membership of the proxies or poolers in StatefulSet name until ctx is canceled.
// The leader reports a problem if it cannot connect to port on any of them.
func (c *Client) MonitorProxies(ctx context.Context, env feature.Env, name, port string, isLeader func() bool) {
	m := proxyMonitor{
		set: podSet{api: c, name: name}, failures: map[string]int{}, port: port, problems: env.Problems, log: env.Log,
		probe: func(ctx context.Context, ip string) bool { return probePort(ctx, ip, port) },
	}
	if port == PoolerProbePort {
		m.ready = func(ctx context.Context, ip string) bool { return probeReady(ctx, ip, port) }
	}
	defer env.Problems.Clear(m.problemSource())
	for ok := true; ok; ok = env.Tick(ctx, proxyProbeInterval) {
		m.reconcile(ctx, isLeader())
	}
}

type proxyMonitor struct {
	set      podSet
	port     string
	probe    func(ctx context.Context, ip string) bool
	problems problem.Reporter
	log      *zap.Logger
	// ready, if not nil, must also be true before a pod is added. A new pooler listens before it has a route to the
	// primary, and would reject its first clients.
	ready func(ctx context.Context, ip string) bool

	refreshed        time.Time
	failures         map[string]int // consecutive failed probes, by pod
	lastError        string
	unreachableSince time.Time // zero unless all probes of the leader fail
}

func (m *proxyMonitor) problemSource() string { return "kubernetes " + m.set.name }

// refresh reads the proxies' addresses when they are due.
func (m *proxyMonitor) refresh(ctx context.Context, isLeader bool) {
	interval := leaderSyncInterval
	switch {
	case isLeader && slices.ContainsFunc(m.set.pods, func(p pod) bool { return p.Status.PodIP == "" }):
		interval = retryInterval // a proxy is starting, and clients may be waiting for it
	case !isLeader && !slices.ContainsFunc(m.set.pods, func(p pod) bool { return m.failures[p.Metadata.Name] > 0 }):
		interval = standbySyncInterval // a failed probe shortens this, because the address may have changed
	}
	if time.Since(m.refreshed) <= interval {
		return
	}
	m.refreshed = time.Now()
	previous, text := m.set.pods, ""
	if err := m.set.refresh(ctx, true); err != nil {
		if text = err.Error(); text != m.lastError {
			m.log.Warn("could not read the proxy pods from Kubernetes; using their last known addresses", zap.Error(err))
		}
		m.set.pods = previous
	}
	m.lastError = text
}

// probeAll returns the proxies that responded and those that have reached the failure threshold.
func (m *proxyMonitor) probeAll(ctx context.Context) (healthy, failed []*pod) {
	var mu sync.Mutex
	_ = m.set.forEach(func(p *pod) error {
		if p.missingOrTerminating() || p.Status.PodIP == "" {
			return nil
		}
		ok := m.probe(ctx, p.Status.PodIP)
		mu.Lock()
		defer mu.Unlock()
		if ok {
			m.failures[p.Metadata.Name] = 0
			healthy = append(healthy, p)
		} else if m.failures[p.Metadata.Name]++; m.failures[p.Metadata.Name] >= proxyFailureThreshold {
			failed = append(failed, p)
		}
		return nil
	})
	return healthy, failed
}

func (m *proxyMonitor) reconcile(ctx context.Context, isLeader bool) {
	m.refresh(ctx, isLeader)
	healthy, failed := m.probeAll(ctx)
	m.reportUnreachable(isLeader && len(healthy) == 0 && len(failed) > 0)
	if len(healthy) == 0 {
		return // this node may be the isolated one, and an empty Service is the worst outcome
	}
	_ = m.set.forEach(func(p *pod) error {
		want := p.Metadata.Labels[servesLabel]
		switch {
		case slices.Contains(failed, p):
			want = "no"
		case !isLeader:
		case slices.Contains(healthy, p):
			if want != "yes" && (m.ready == nil || m.ready(ctx, p.Status.PodIP)) {
				want = "yes"
			}
		case p.missingOrTerminating():
			want = "no"
		}
		if p.Metadata.UID == "" || p.Metadata.Labels[servesLabel] == want {
			return nil
		}
		if err := m.set.api.setLabel(ctx, p, servesLabel, want); err != nil {
			return err // retried after the next probe
		}
		if want == "yes" {
			m.log.Info("added proxy to the Service", zap.String("pod", p.Metadata.Name))
		} else {
			m.log.Info("removed proxy from the Service", zap.String("pod", p.Metadata.Name))
		}
		return nil
	})
}

func (m *proxyMonitor) reportUnreachable(unreachable bool) {
	switch {
	case !unreachable && !m.unreachableSince.IsZero():
		m.unreachableSince = time.Time{}
		m.problems.Clear(m.problemSource())
	case !unreachable:
	case m.unreachableSince.IsZero():
		m.unreachableSince = time.Now()
	case time.Since(m.unreachableSince) >= proxyProblemDelay:
		m.problems.Set(m.problemSource(), Codes().New(ProxyUnreachable,
			"could not connect to port %s of any pod of %s, so its Service may have no endpoints",
			m.port, m.set.name,
		).WithRemedy("check that these pods run and that NetworkPolicies allow the members to reach that port"))
	}
}

func probePort(ctx context.Context, ip, port string) bool {
	d := net.Dialer{Timeout: proxyProbeInterval / 2}
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
	if err != nil {
		return false
	}
	return conn.Close() == nil
}

// probeReady reports whether a pooler responds to GET /ready with status 200.
func probeReady(ctx context.Context, ip, port string) bool {
	ctx, cancel := context.WithTimeout(ctx, proxyProbeInterval)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(ip, port)+"/ready", nil)
	if err != nil {
		return false
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		return false
	}
	_ = response.Body.Close()
	return response.StatusCode == http.StatusOK
}
